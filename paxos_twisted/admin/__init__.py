"""The admin API client and its schemas."""
