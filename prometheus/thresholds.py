"""Thresholds shared by alerts, runbooks and dashboards.

Latency thresholds coincide with histogram bucket bounds, so that alerts do not depend on interpolation.
"""

from typing import Final

from paxos_twisted.common.limits import DISK_RESERVE_BYTES
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.observability.metrics.buckets import COMMIT_BOUNDS
from paxos_twisted.observability.metrics.catalog import FSYNC_BOUNDS, LAG_BOUNDS
from paxos_twisted.security.tls_contexts import EXPIRY_WARNING_S
from paxos_twisted_lab.harness.host_load import SATURATED_CPU_SHARE
from paxos_twisted_lab.harness.outage_limits import PROCESSING_MS, silence_limit

JOB: Final = "paxosnode"
"""The scrape job of the nodes."""

HOST_JOB: Final = "machine"
"""The optional node-exporter scrape job."""

EVALUATION_INTERVAL_S: Final = 1
"""The scrape and rule evaluation interval. It is short because a failover takes under a second."""

SCRAPE_TIMEOUT_S: Final = 0.9
"""The time after which a scrape fails and the node is reported as down."""

LATENCY_S: Final = 0.1
"""The p99 request latency threshold, about 20 times that of a healthy cluster on a LAN."""

FSYNC_S: Final = 0.1
"""The p99 group commit latency threshold, one tenth of the default `disk_slow` timeout."""

REACTOR_LAG_S: Final = 0.1
"""The p99 reactor lag threshold, equal to the default heartbeat interval."""

HOST_CPU_SHARE: Final = SATURATED_CPU_SHARE
"""The CPU utilization at which a host is saturated. Failover reports use the same value."""

HOST_PRESSURE_SHARE: Final = 0.5
"""The share of time for which some process may wait for a CPU, for memory or for I/O before a host is saturated."""

LINK_QUEUE_BYTES: Final = 256 * 1024
"""The mean send queue at which a peer link counts as saturated. It delays votes by 0.4 s at 5 Mbit/s."""

LINK_DELAY_S: Final = 1.0
"""The mean round trip, including the send queue, above which a peer link is slow.

Paths of up to 0.6 s are supported. The rest is room for the queues that ordinary load builds along such a path.
"""

LINK_BUSY_BYTES_PER_S: Final = 5_000_000 // 8 // 2
"""The traffic that excuses a link's send queue: half of the lowest supported bandwidth, 5 Mbit/s."""

UNREADY_S: Final = 30
"""The time for which a node may be down, isolated or otherwise not ready, as during a restart, without an alert."""

LAG_SLOTS: Final = 50_000
"""The replica lag threshold, half of the default snapshot interval.

Scrapes are staggered by up to a second, so at 10,000 commands per second the apparent lag is a fifth of this.
"""

LEADER_CHANGES_MARGIN: Final = 1
"""Leader changes allowed in ten minutes, beyond the one per node that a rolling restart may cause."""

DISK_FREE_BYTES: Final = 16 * DISK_RESERVE_BYTES
"""The free space threshold (1 GiB). Near `DISK_RESERVE_BYTES`, nodes accept only reads and deletes."""

STATE_QUOTA_SHARE: Final = 0.8
"""The share of the state quota above which the store is nearly full."""

ETCD_FAILURE_SHARE: Final = 0.05
"""The share of a node's etcd calls that may fail for reasons other than an invalid request."""

ETCD_SHORT_CALLS: Final = 'grpc_type="unary", grpc_method!="Lock"'
"""Label matchers for the etcd calls that should finish promptly. Streams and locks can last indefinitely."""

CERTIFICATE_WARNING_S: Final = EXPIRY_WARNING_S
"""Alert a month before expiry, when the programs also start to warn."""

BACKUP_GRACE_SHARE: Final = 0.25
"""The share of the schedule's interval by which a backup may be late."""

BACKUP_GRACE_LIMITS_S: Final = (60, 6 * 3600)
"""The least and the most by which a backup may be late. The job needs some time, however often it runs."""

BACKUP_AGE_S: Final = 2 * 86_400
"""The maximum age of a host's latest backup if its job publishes no schedule, as when nothing starts it."""

FIRST_BACKUP_S: Final = 3600
"""The time for which a new cluster may have no backup."""

VERIFICATION_AGE_S: Final = 8 * 86_400
"""The maximum age of the last successful test restore, which runs weekly."""

CLOCK_SKEW_S: Final = 0.5
"""The maximum offset from the cluster's median clock. It warns well before clocks stop agreeing on the time."""

FAILOVER_CRASH_S: Final = PROCESSING_MS / 1000
"""The failover time target for a process crash, which peers detect at once from closed sockets."""

FAILOVER_POWER_CUT_S: Final = silence_limit(Settings(), 3).total_ms / 1000
"""The failover time target for a host failure, which includes the failure detector timeout."""

assert LATENCY_S in COMMIT_BOUNDS
assert FSYNC_S in FSYNC_BOUNDS
assert REACTOR_LAG_S in LAG_BOUNDS
