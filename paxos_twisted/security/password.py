"""A password becomes a token here, at the client, by much work and memory: who steals the state can hardly try them."""

from base64 import urlsafe_b64encode
from hashlib import sha256

from cryptography.hazmat.primitives.kdf.argon2 import Argon2id


def token_of(cluster: str, user: str, password: str) -> str:
    """The token of a user who has a password. It takes 64 MiB, and a fraction of a second."""
    salt = sha256(f"{cluster}/{user}".encode()).digest()[:16]
    key = Argon2id(salt=salt, length=32, iterations=3, lanes=1, memory_cost=64 * 1024).derive(password.encode())
    return f"{user}:{urlsafe_b64encode(key).decode()}"
