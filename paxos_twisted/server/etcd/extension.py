"""The parts of this package that the server uses."""

from typing import Any

from paxos_twisted.server.etcd.lock_reports import list_contenders
from paxos_twisted.server.etcd.watches.native import NativeWatches
from paxos_twisted.server.extension import Extension

# These need the packages of the `etcd` extra, which a node without an etcd port can do without.
lazy from paxos_twisted.server.etcd.api import EtcdApi
lazy from paxos_twisted.server.etcd.port import EtcdService


def _make_front_end(address: Any, network: Any, lifecycle: Any, registry: Any) -> Any:
    return EtcdService(address, EtcdApi, network, lifecycle, registry)


ETCD_EXTENSION = Extension(NativeWatches, _make_front_end, list_contenders)
