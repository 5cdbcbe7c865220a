"""The choice of the token to present to a node, for a password that may be stored in one of several forms."""

from paxos_twisted.common.address import Address
from paxos_twisted_client.core.interfaces import ClientIdentity


class TokenChoice:
    """Steps through an identity's tokens, separately for each node.

    A node that lags behind may reject the right token. That must not make the client give it up for the other nodes.
    """

    def __init__(self, identity: ClientIdentity | None) -> None:
        self._identity = identity
        self._indexes: dict[Address, int] = {}

    def get(self, address: Address) -> str:
        """Return the token for the next connection to a node, or "" if the client has none."""
        if self._identity is None:
            return ""
        index = self._indexes.get(address)
        return self._identity.token if index is None else self._identity.fallback_tokens[index]

    def advance(self, address: Address) -> bool:
        """Record a rejection, and return whether a token is left to try. If not, start over with the first."""
        index = self._indexes.pop(address, -1) + 1
        if self._identity is None or index == len(self._identity.fallback_tokens):
            return False
        self._indexes[address] = index
        return True
