"""Descriptions of socket errors, for code that does not import Twisted. See also `paxos_twisted.transport.errors`."""

import errno
import os
from typing import Final

_FIREWALL_ERRORS: Final = (errno.EHOSTUNREACH, errno.EACCES, errno.EPERM)
"""The errors with which a firewall can fail a connection, and whose standard texts point to other causes.

The ICMP message "administratively prohibited", which firewalld sends, arrives as `EHOSTUNREACH` over IPv4 and as
`EACCES` over IPv6. A rule on this host can cause `EPERM`. A firewall that answers with "port unreachable" or a reset
looks exactly like a closed port, and one that drops packets like a host that is off.
"""


def describe_connect_errno(code: int) -> str:
    """Describe the `errno` with which a connection failed."""
    text = os.strerror(code).lower()
    return f"{text}, or rejected by a firewall" if code in _FIREWALL_ERRORS else text


def describe_socket_error(error: OSError) -> str:
    """Describe the error with which a connection failed."""
    # The resolver and the TLS library put codes of their own into `errno`. They come with another text.
    if error.errno is not None and error.strerror == os.strerror(error.errno):
        return describe_connect_errno(error.errno)
    return error.strerror or str(error) or type(error).__name__
