"""Framed connections, their handshakes and their limits, which peers and clients share."""
