"""The sections by command-line name, and how each is presented."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from benchmarks.features import table
from benchmarks.runner import Runner
from benchmarks.sections import clients, etcd_api, failover, light_use, links, servers, stress


class Section(NamedTuple):
    """A part of the benchmark with its own results file, table and plot."""

    run: Callable[[Runner], None]
    title: str
    caption: str
    case_label: str
    metrics: Sequence[str]
    """The columns of the table."""
    bars: str = ""
    """The metric to plot as bars, with one panel per case."""
    curves: Sequence[str] = ()
    """The metrics to plot against the case, with one panel each."""


CLIENT_METRICS: Final = ("rate", "p50_ms", "p99_ms")

SECTIONS: Final = {
    "capacity": Section(
        servers.run_capacity,
        "Server capacity",
        "A compiled load generator sends requests to the leader. 64 × 1 means 64 connections with one request in "
        "flight on each. Values are 256 random bytes unless noted. ZooKeeper's reads may be stale.",
        "Workload",
        (*CLIENT_METRICS, "server_us", "written_kb"),
        bars="rate",
    ),
    "python": Section(
        clients.run_python,
        "Python programs",
        "One process writes 256-byte values. aetcd uses the etcd API. PySyncObj has no TLS.",
        "Writers",
        (*CLIENT_METRICS, "client_us"),
        bars="rate",
    ),
    "locks": Section(
        clients.run_locks,
        "Lock handovers",
        "The contenders share one process and client, and release the lock at once. aetcd's lock has no queue.",
        "Contenders",
        (*CLIENT_METRICS, "client_us"),
        bars="rate",
    ),
    "etcd-api": Section(
        etcd_api.run_etcd_api,
        "The etcd API",
        "etcd's `benchmark` tool uses all three endpoints.",
        "Workload",
        (*CLIENT_METRICS, "server_s"),
        bars="rate",
    ),
    "failover": Section(
        failover.run_failover,
        "Failover",
        "The time from SIGKILL or SIGSTOP until a surviving node acknowledges a write. A client that is connected to "
        "a hung leader may wait longer, depending on its own timeout.",
        "Fault",
        ("outage_ms",),
        bars="outage_ms",
    ),
    "latency": Section(
        servers.run_latency,
        "Latency against offered load",
        "An open loop sends writes over 64 connections. Latency counts from the time at which a write was due.",
        "Offered writes/s",
        CLIENT_METRICS,
        curves=("p50_ms", "p99_ms"),
    ),
    "state": Section(
        servers.run_state,
        "Cost against state size",
        "64 connections overwrite keys in random order. Paxos-Twisted is measured from one snapshot to a later one. "
        "Memory is the peak resident size of any node. Each follower is then killed and restarted.",
        "Keys of 256 bytes",
        ("rate", "p99_ms", "server_us", "written_kb", "rss_mib", "restart_s"),
        curves=("rate", "server_us", "rss_mib", "restart_s"),
    ),
    "sites": Section(
        links.run_sites,
        "Three sites",
        f"The nodes are {links.ROUND_TRIP_MS} ms apart, and each client is beside its node. Requests overlap. The "
        "concurrent writes go to the other follower.",
        "Request",
        ("round_trips", "p50_ms", "p99_ms"),
        bars="round_trips",
    ),
    "slow-link": Section(
        links.run_slow_link,
        "A slow link",
        "A follower restarts after it has missed writes. The time includes its startup, and the bytes include headers.",
        "Missed data",
        ("restart_s", "bytes_per_byte"),
    ),
    "slow-disk": Section(
        links.run_slow_disk,
        "A slow disk",
        f"`strace` delays each `fsync` by {links.FSYNC_DELAY_MS} ms, which may burden the systems unequally.",
        "Writers",
        CLIENT_METRICS,
        bars="rate",
    ),
    "storm": Section(
        stress.run_storm,
        "A reconnect storm",
        "A follower is killed, and all clients connect to the other follower at once, from one address. The time lasts "
        "until each has completed a mutual TLS handshake, a write and a read through the etcd API.",
        "Clients",
        ("elapsed_ms", "attempts", "bystander_ms", "client_s"),
    ),
    "hung-disk": Section(
        stress.run_hung_disk,
        "A hung disk",
        "`strace` keeps the leader's `fsync` from returning, and slows its other system calls. The outage is the "
        "longest time in which no new connection to a follower completes two writes and a read. The followers are "
        f"observed for at least {stress.HUNG_DISK_S:g} s.",
        "Fault",
        ("outage_ms",),
    ),
    "memory": Section(
        stress.run_memory,
        "Memory per key",
        "The growth of a node while the operator creates keys through the etcd API. etcd keeps its values in a mapped "
        "file, whose pages the kernel can reclaim.",
        "State",
        ("resident_per_key", "anonymous_per_key", "resident_mib"),
    ),
    "deposit": Section(
        light_use.run_deposit,
        "One deposit",
        "One caller uses the blocking client. The comparison is a leader and a follower without any protocol logic.",
        "Workload",
        (*CLIENT_METRICS, "client_us"),
    ),
    "idle": Section(
        light_use.run_idle, "Idle nodes", "Three bank nodes have no clients.", "Workload", ("cpu_percent",)
    ),
    "features": Section(
        table.run_features,
        "Features",
        "The cost of one operation on the input in its title, and on ten times that input. A growth above 10 is worse "
        "than linear. The nodes' CPU time is the total of all three, and includes what they would use when idle.",
        "Feature",
        table.METRICS,
    ),
}
