"""Client-side derivation of a token from a password, using Argon2id to resist offline guessing."""

import unicodedata
from base64 import urlsafe_b64encode
from hashlib import sha256

from cryptography.hazmat.primitives.kdf.argon2 import Argon2id


def normalize_password(password: str) -> str:
    """Return a password in Unicode's NFC, without the byte order mark and the CR of a file that was piped in."""
    return unicodedata.normalize("NFC", password.removeprefix("\N{BYTE ORDER MARK}").removesuffix("\r"))


def derive_token(cluster: str, user: str, password: str) -> str:
    """Derive a user's token from a password. This takes 64 MiB of memory and a fraction of a second."""
    return _derive(cluster, user, normalize_password(password))


def derive_login_tokens(cluster: str, user: str, password: str) -> list[str]:
    """Return the result of `derive_token`, followed by the other tokens that a cluster may have for this password.

    Versions up to 0.6.0 did not normalize a password, and a stored hash cannot be converted. There are no other tokens
    for a password that has only one form, such as one in ASCII.
    """
    normal = normalize_password(password)
    forms = dict.fromkeys((normal, password, unicodedata.normalize("NFD", normal)))
    return [_derive(cluster, user, form) for form in forms]


def _derive(cluster: str, user: str, password: str) -> str:
    salt = sha256(f"{cluster}/{user}".encode()).digest()[:16]
    key = Argon2id(salt=salt, length=32, iterations=3, lanes=1, memory_cost=64 * 1024).derive(password.encode())
    return f"{user}:{urlsafe_b64encode(key).decode()}"
