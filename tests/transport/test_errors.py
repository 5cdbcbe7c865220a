"""Network errors are described in plain words, and with their true cause."""
# mypy: disallow-untyped-calls=False

import errno
import json
import os
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from twisted.internet import error
from twisted.python.failure import Failure

from paxos_twisted.common.resolver import NameResolutionError
from paxos_twisted.transport.errors import describe_network_error
from tests.transport import firewall


def make_os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


@pytest.mark.parametrize(
    ("cause", "text"),
    [
        (error.ConnectError(string=Failure(error.ConnectionDone())), "connection failed"),
        (error.ConnectError(string=Failure(error.ConnectionLost())), "connection failed"),
        (error.ConnectError(string=Failure(make_os_error(errno.EMFILE))), "too many open files"),
        (error.ConnectError(), "connection failed"),
        (error.UserError(), "connection attempt canceled"),
        (error.ConnectionLost(Failure(error.ConnectionDone())), "connection lost"),
        (error.getConnectError(socket.gaierror(socket.EAI_NONAME, "unknown name")), "unknown name"),
        (NameResolutionError("db cannot be resolved: unknown name"), "db cannot be resolved: unknown name"),
        (ssl.SSLError(ssl.SSL_ERROR_SSL, "bad record"), "bad record"),
        (error.CannotListenError("", 1, make_os_error(errno.EADDRINUSE)), "address already in use"),
        (error.CannotListenError("", 1, make_os_error(errno.EADDRNOTAVAIL)), "cannot assign requested address"),
        (error.CannotListenError("", 1, make_os_error(errno.EACCES)), "permission denied"),
        (error.CannotListenError("db", 1, NameResolutionError("db cannot be resolved")), "db cannot be resolved"),
        (RuntimeError(), "RuntimeError"),
    ],
)
def test_error_is_described_by_its_cause(cause: Exception, text: str) -> None:
    assert describe_network_error(cause) == text
    assert describe_network_error(Failure(cause)) == text


@pytest.mark.requires("ip", "nft", "unshare", root=True)
@pytest.mark.parametrize(
    ("host", "rule", "text"),
    [
        ("127.0.0.1", "reject with icmpx admin-prohibited", "no route to host, or rejected by a firewall"),
        ("::1", "reject with icmpx admin-prohibited", "permission denied, or rejected by a firewall"),
        ("127.0.0.1", "reject with icmpx port-unreachable", "connection refused"),
        ("localhost", "reject with icmpx port-unreachable", "connection refused"),
        ("127.0.0.1", "reject with icmpx no-route", "network is unreachable"),
        ("127.0.0.1", "reject with tcp reset", "connection refused"),
        ("127.0.0.1", "drop", "timed out"),
    ],
)
def test_firewall_gives_the_kernels_reason(host: str, rule: str, text: str) -> None:
    command = ["unshare", "--net", sys.executable, "-m", firewall.__name__, host, rule]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[2], timeout=120)
    assert json.loads(output) == {"twisted": text, "blocking": text}
