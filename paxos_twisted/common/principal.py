"""Authenticated principals, independent of TLS so that the state machine can use them."""

from typing import Final, NamedTuple

OPERATOR: Final = "operator"
"""Name of the built-in administrator account."""

NODE: Final = "node"

USER: Final = "user"


class AuthenticationError(Exception):
    """The remote end could not be authenticated as the expected principal.

    Args:
        message: The text for the remote end.
        user: The existing user whom a rejected token names. Only the log may reveal that this user exists.
    """

    def __init__(self, message: str, user: str = "") -> None:
        super().__init__(message)
        self.log_text = f"{message} (user {user})" if user else message


class Principal(NamedTuple):
    """The node or user that a certificate identifies."""

    cluster: str
    kind: str
    """Either `NODE` or `USER`."""
    name: str
    issued_ms: int = 0
    """Issue time of the certificate in Unix milliseconds, or 0 if unknown."""

    @property
    def uri(self) -> str:
        """The SPIFFE URI that appears in the certificate."""
        return f"spiffe://{self.cluster}/{self.kind}/{self.name}"

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


RENEW_HINT: Final = "run `paxosctl cert renew` on the host that has the CA key"
