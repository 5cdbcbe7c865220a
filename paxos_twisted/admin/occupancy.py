"""A check that a cluster is empty, for test load that cannot be kept apart from real data.

The benchmark and the playbooks run this file as a program, with the path of cluster.yml as its argument. It prints why
the cluster may hold data and exits with 1, or exits with 0. The playbooks do so before they install anything, so the
file must import only what the previous release has.
"""

import re
import sys
import time
from pathlib import Path
from typing import Final

from paxos_twisted.admin.admin_client import AdminClient, NodeError, NodeRejectedError, make_admin_clients, query_all
from paxos_twisted.config.config import ConfigError, load

WAIT_S: Final = 10.0
"""Time for which to wait for a majority of ready nodes. A new cluster takes about three seconds to bootstrap."""

POLL_INTERVAL_S: Final = 0.2


def find_data(config_path: Path, wait_s: float = WAIT_S) -> str:
    """Return why the cluster may hold application data, or "" if a majority of its nodes report that it has none.

    Users, settings and sessions are not application data. The caller needs the `observe` permission.

    Args:
        config_path: The cluster configuration.
        wait_s: The time after which nodes that are not ready count as unknown.
    """
    try:
        config = load(config_path)
    except ConfigError as error:
        return f"cannot check whether the cluster is empty: {error}"
    name = config.shared.cluster
    apis = make_admin_clients(config).values()
    deadline = time.monotonic() + wait_s
    while True:
        sizes = query_all(apis, _fetch_state_size)
        errors = {node: size for node, size in sizes.items() if isinstance(size, NodeError)}
        if any(size for node, size in sizes.items() if node not in errors):
            return f"cluster {name} holds data"
        if 2 * len(errors) < len(sizes):
            return ""
        is_denied = any(isinstance(error, NodeRejectedError) and error.code < 500 for error in errors.values())
        if is_denied or time.monotonic() >= deadline:
            node, reason = next(iter(errors.items()))
            return f"cannot check whether cluster {name} is empty (node {node}: {reason})"
        time.sleep(POLL_INTERVAL_S)


def _fetch_state_size(api: AdminClient) -> float:
    """Return the size of a node's application state, or raise `NodeError` if the node cannot vouch for it."""
    status = api.status()
    if not status.ready:  # A node that is replaying its log or catching up reports an empty state.
        raise NodeError(status.not_ready or "not ready")
    samples = dict(re.findall(r"^(paxos_state_size_bytes|paxos_applied_slot) (\S+)$", api.metrics(), re.MULTILINE))
    size = float(samples.get("paxos_state_size_bytes", 0))
    # A node that is scraped often answers from a cache, which may be older than the first write.
    if len(samples) < 2 or (not size and float(samples["paxos_applied_slot"]) < status.applied):
        raise NodeError("its metrics are out of date")
    return size


if __name__ == "__main__":
    finding = find_data(Path(sys.argv[1]))
    print(finding)
    sys.exit(bool(finding))
