"""Durable storage: the checksummed SQLite log, crash recovery, backups and log archives."""
