"""Client-side derivation of a token from a password, using Argon2id to resist offline guessing."""

from base64 import urlsafe_b64encode
from hashlib import sha256

from cryptography.hazmat.primitives.kdf.argon2 import Argon2id


def derive_token(cluster: str, user: str, password: str) -> str:
    """Derive a user's token from a password. This takes 64 MiB of memory and a fraction of a second."""
    salt = sha256(f"{cluster}/{user}".encode()).digest()[:16]
    key = Argon2id(salt=salt, length=32, iterations=3, lanes=1, memory_cost=64 * 1024).derive(password.encode())
    return f"{user}:{urlsafe_b64encode(key).decode()}"
