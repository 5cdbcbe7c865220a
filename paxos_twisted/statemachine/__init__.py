"""The replicated state machine: the application interface, sessions, users and quotas."""
