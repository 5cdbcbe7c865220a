"""The client library and the programs people type. Knows the wire and nothing of the engines."""

from paxos_twisted_client.exceptions import Refused, Unknown
from paxos_twisted_client.factory import connect

__all__ = ["Refused", "Unknown", "connect"]
