"""Authenticated principals, independent of TLS so that the state machine can use them."""

from typing import Final, NamedTuple

OPERATOR: Final = "operator"
"""Whoever has made the cluster."""

NODE: Final = "node"

USER: Final = "user"


class Stranger(Exception):
    """The other side has not proved that it is who it should be. The text says what is wrong with it: "it …"."""


class Who(NamedTuple):
    """Whom a certificate names."""

    cluster: str
    kind: str
    """NODE or USER."""
    name: str
    issued_ms: int = 0
    """When the certificate was made, since 1970; 0: it does not say."""

    @property
    def uri(self) -> str:
        """As it stands in the certificate."""
        return f"spiffe://{self.cluster}/{self.kind}/{self.name}"

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


RENEW: Final = "where the cluster was made, type: paxosctl certs renew"
