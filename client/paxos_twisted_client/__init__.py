"""The client library and command-line clients. Call `connect` to create a client."""

from paxos_twisted_client.exceptions import OutcomeUnknownError, RejectedError
from paxos_twisted_client.factory import connect

__all__ = ["OutcomeUnknownError", "RejectedError", "connect"]
