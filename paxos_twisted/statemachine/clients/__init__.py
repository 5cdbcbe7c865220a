"""What the replicated state keeps and enforces for each client: sessions, idempotency keys, quotas and permissions."""
