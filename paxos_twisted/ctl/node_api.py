"""For scripts that use the former name of `paxos_twisted.observe.node_api`."""

from paxos_twisted.observe.node_api import NodeStatus

__all__ = ["NodeStatus"]
