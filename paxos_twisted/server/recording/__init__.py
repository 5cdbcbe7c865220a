"""The recording of a live node's recent activity for the web UI."""
