"""The way of a client's request into the engine: admission, batching, forwarding, retries and reads."""
