"""The twistd plugin for `paxosnode`. `ServiceMaker` imports the server lazily, so listing plugins is fast."""

from twisted.application.service import ServiceMaker

paxosnode = ServiceMaker(
    "paxosnode", "paxos_twisted.server.options", "A replica of a Paxos-Twisted cluster.", "paxosnode"
)
