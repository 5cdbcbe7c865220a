"""Credentials, the certificate authority and password hashing."""
