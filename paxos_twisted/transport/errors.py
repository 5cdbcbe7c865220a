"""Descriptions of Twisted's network errors for logs, status pages and error messages.

Twisted's own texts are not fit for users. An error may wrap another error or a whole `Failure`, and then prints it as
"[Failure instance: Traceback ...". Pass every such error through `describe_network_error`.
"""

from twisted.internet.error import (
    CannotListenError,
    ConnectError,
    ConnectionClosed,
    ConnectionDone,
    ConnectionRefusedError,
    TCPTimedOutError,
    TimeoutError,
    UserError,
)
from twisted.python.failure import Failure

from paxos_twisted.common.socket_errors import describe_connect_errno, describe_socket_error


def describe_network_error(error: Failure | BaseException | None) -> str:
    """Say in a few words why listening or connecting failed, or why a connection ended. The result is never empty."""
    if isinstance(error, Failure):
        return describe_network_error(error.value)
    if isinstance(error, CannotListenError):
        return _describe_listen_error(error.socketError)
    if isinstance(error, ConnectError):
        return _describe_connect_error(error)
    if isinstance(error, ConnectionClosed):
        return "connection closed" if isinstance(error, ConnectionDone) else "connection lost"
    if isinstance(error, OSError):
        return describe_socket_error(error)
    return str(error).rstrip(".") or type(error).__name__


def _describe_listen_error(cause: BaseException) -> str:
    # The same code can mean something else than for a connection: here, `EACCES` is a privileged port, not a firewall.
    if isinstance(cause, OSError) and cause.strerror:
        return cause.strerror.lower()
    return describe_network_error(cause)


def _describe_connect_error(error: ConnectError) -> str:
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, TimeoutError | TCPTimedOutError):
        return "timed out"
    if isinstance(error, UserError):
        return "connection attempt canceled"
    if isinstance(error.osError, int) and error.osError > 0:
        return describe_connect_errno(error.osError)
    detail = error.args[0]
    cause = detail.value if isinstance(detail, Failure) else detail
    if not cause or isinstance(cause, ConnectionClosed):
        # Twisted says that the connection was closed or lost whenever it gives up a socket, even one that never opened.
        return "connection failed"
    return cause if isinstance(cause, str) else describe_network_error(cause)
