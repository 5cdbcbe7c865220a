"""The codes with which the recording rules say what is wrong with a node or a cluster, and their names."""

from enum import IntEnum
from typing import Final

from paxos_twisted.consensus.base.readiness import NotReadyCause


class Status(IntEnum):
    """The condition of a node, or the cause of a cluster's health.

    One fault has many symptoms: an isolated node also has no quorum, and then no leader. The codes are therefore in
    order from causes to symptoms, and the lowest one that applies is reported. The exception is a node that is
    impaired and not ready: it shows why it is not ready, and the impairment appears as the cluster's cause.

    Prometheus stores the numbers, so changing one would relabel the history.
    """

    # The node is down: neither Prometheus nor a peer hears from it.
    HOST_UNREACHABLE = 10
    STOPPED = 11
    UNRESPONSIVE = 12
    UNREACHABLE = 19

    # The node runs, but takes no part in the cluster for a reason of its own.
    STOPPING = 20
    RECOVERING = 21
    CLUSTER_CONFLICT = 22
    RECONFIGURING = 23
    FENCED = 24
    REJECTED = 25
    JOINING = 26
    FILES_LOST = 27

    # The node runs, but the network separates it from the majority.
    ISOLATED = 30

    # The node is up, but cannot vote.
    DISK_FULL = 40
    DISK_STALLED = 41

    # The node is impaired, but can vote and may be ready.
    OUT_OF_SPACE = 50
    LINK_DOWN = 51
    LINK_SLOW = 52

    # The node can vote, but is not known to be ready.
    NO_QUORUM = 60
    COMMIT_STALLED = 61
    BEHIND = 62
    NO_LEADER = 63
    NO_CLUSTER_TIME = 64
    NOT_SCRAPED = 70

    # These apply only to a cluster.
    DISKS_FULL = 80
    QUOTA_EXHAUSTED = 81
    ALERT_FIRING = 82
    NONE_READY = 83

    OK = 100


NOT_READY: Final = {Status[cause.name]: cause for cause in NotReadyCause}
"""The statuses that a node reports itself, with their labels in `paxos_not_ready`."""

NODE_TEXTS: Final = {
    Status.HOST_UNREACHABLE: "host unreachable",
    Status.STOPPED: "stopped",
    Status.UNRESPONSIVE: "unresponsive",
    Status.UNREACHABLE: "unreachable",
    Status.STOPPING: "stopping",
    Status.RECOVERING: "recovering",
    Status.CLUSTER_CONFLICT: "cluster conflict",
    Status.RECONFIGURING: "reconfiguring",
    Status.FENCED: "fenced",
    Status.REJECTED: "handshake rejected",
    Status.JOINING: "joining",
    Status.FILES_LOST: "data files lost",
    Status.ISOLATED: "isolated",
    Status.DISK_FULL: "disk full",
    Status.DISK_STALLED: "disk hung",
    Status.OUT_OF_SPACE: "out of disk space",
    Status.LINK_DOWN: "link down",
    Status.LINK_SLOW: "slow link",
    Status.NO_QUORUM: "no quorum",
    Status.COMMIT_STALLED: "commit stalled",
    Status.BEHIND: "catching up",
    Status.NO_LEADER: "no leader",
    Status.NO_CLUSTER_TIME: "no cluster time",
    Status.NOT_SCRAPED: "up, not scraped",
    Status.OK: "ready",
}
"""The name of each status that a node can have. docs/runbooks.md explains them."""

CAUSE_TEXTS: Final = {
    **NODE_TEXTS,
    Status.STOPPED: "node stopped",
    Status.UNRESPONSIVE: "node unresponsive",
    Status.UNREACHABLE: "unreachable from Prometheus",
    Status.STOPPING: "node stopping",
    Status.RECOVERING: "node recovering",
    Status.RECONFIGURING: "membership change",
    Status.FENCED: "node fenced",
    Status.JOINING: "node joining",
    Status.ISOLATED: "network partition",
    Status.LINK_DOWN: "peer link down",
    Status.LINK_SLOW: "slow peer link",
    Status.BEHIND: "node catching up",
    Status.NOT_SCRAPED: "node up, but not scraped",
    Status.DISKS_FULL: "too many disks are full",
    Status.QUOTA_EXHAUSTED: "state quota exhausted",
    Status.ALERT_FIRING: "see the firing alerts",
    Status.NONE_READY: "no node is ready",
    Status.OK: "none",
}
"""The name of each status as the cause of a cluster's health."""
