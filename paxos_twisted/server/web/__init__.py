"""HTTP endpoints: health, status, metrics, the admin API and the live UI."""
