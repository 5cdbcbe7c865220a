"""The client port: authentication, admission control, replies and subscriptions."""
