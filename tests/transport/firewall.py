"""Print why each kind of client cannot connect through a firewall rule. Run it in a network namespace of its own.

python -m tests.transport.firewall HOST RULE
"""

import json
import socket
import subprocess
import sys
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.resolver import connect
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.transport import SocketFactory

PORT = 7101


class FailureFactory(ClientFactory[Any]):
    def __init__(self) -> None:
        self.reason: Deferred[str] = Deferred()

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.reason.callback(describe_network_error(reason))


async def main(reactor: Any, host: str, rule: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    chain = f"chain input {{ type filter hook input priority 0; tcp dport {PORT} {rule}; }}"
    subprocess.run(["nft", f"table inet firewall {{ {chain}; }}"], check=True)
    address = Address(host, PORT)
    timeout_s = 0.1 if rule == "drop" else 30.0
    reasons = {}
    with socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True):
        factory = FailureFactory()
        SocketFactory(reactor).connect(address, factory, timeout_s)
        reasons["twisted"] = await factory.reason
        try:
            connect(address, timeout_s)
        except OSError as error:
            reasons["blocking"] = describe_network_error(error)
    print(json.dumps(reasons))


if __name__ == "__main__":
    task.react(main, sys.argv[1:])
