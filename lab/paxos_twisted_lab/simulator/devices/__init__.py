"""Simulated time, disks, sockets and links."""
