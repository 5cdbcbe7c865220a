"""The wire protocol: framing, the handshake, and messages between clients and nodes."""
