"""Cross-field validation of a cluster configuration."""

import os
from pathlib import Path

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.limits import LIMITS, NODES_MAX
from paxos_twisted.common.parsing import Duration, format_duration
from paxos_twisted.common.sanitize import quote_value
from paxos_twisted.common.text_input import expand_path
from paxos_twisted.config.schema import (
    AuctionSection,
    ClusterFile,
    EPaxosSection,
    MultiPaxosSection,
    NodeSection,
    ReadMode,
    ValidationReport,
    parse_choice,
)
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.statemachine.optional import RequiresLeader

DURATION_MS_MIN = 20
"""The engine's tick interval, which is the shortest duration it can measure."""

HEARTBEATS_PER_TIMEOUT = 3
"""Minimum failure detector timeout in heartbeats, so that one lost message causes no suspicion."""


def validate(file: ClusterFile, settings: Settings, base_dir: Path, report: ValidationReport) -> None:
    """Record inconsistent settings in `report`. Relative paths are resolved against `base_dir`."""
    _check_application(file.application, file.engine, base_dir, report)
    _check_durations(settings, report)
    try:
        check_session_ttl(file.session_ttl_slots, settings.alpha)
    except ValueError as error:
        report.error(("session_ttl_slots",), str(error))
    _check_node_count(file.nodes, file.engine, report)
    if file.engine != "multipaxos" and file.multipaxos != MultiPaxosSection():
        report.error(("multipaxos",), f"this section requires engine multipaxos, not {file.engine}")
    _check_primary_backup(file, report)
    _check_epaxos(file, settings, report)
    _check_auction(file, report)
    nodes = {index: node for index, node in enumerate(file.nodes) if node is not None}
    _check_uniqueness(nodes, base_dir, report)
    _check_addresses(nodes, report)
    _check_etcd_addresses(nodes, file.application, report)
    _check_extra_names(file.tls_extra_names or [], report)


def check_session_ttl(ttl_slots: int, alpha: int) -> None:
    """Check that a session outlives its in-flight requests.

    Raises:
        ValueError: The TTL is too short.
    """
    minimum = LIMITS.session_window + alpha
    if ttl_slots < minimum:
        raise ValueError(
            f"{ttl_slots} is too short: a session must outlive its in-flight requests; the "
            f"minimum is {minimum} (the session window + alpha)"
        )


def resolve_path(base_dir: Path, path: str) -> Path:
    """Return `path` as an absolute path, with `~` expanded, resolving it against `base_dir` if it is relative."""
    return Path(os.path.abspath(base_dir / expand_path(path)))


def describe_tilde_problem(base_dir: Path, data_dir: str) -> str:
    """Return why a data directory that starts with `~` is unclear, or "" if it is not."""
    if expand_path(data_dir) != Path(data_dir) and os.path.lexists(base_dir / data_dir):
        # With --init, a node whose data is here would start empty in the home directory, and forget its votes.
        return (
            f"{quote_value(data_dir)} means a home directory, but {base_dir / data_dir} exists; "
            f"to keep using that, write {quote_value(f'./{data_dir}')}"
        )
    return ""


def _check_durations(settings: Settings, report: ValidationReport) -> None:
    for key_path, value in (
        (("failure_detector", "heartbeat_interval"), settings.heartbeat_ms),
        (("failure_detector", "timeout"), settings.delay_ms),
        (("timeouts", "phase1"), settings.phase1_ms),
        (("timeouts", "phase2"), settings.phase2_ms),
        (("timeouts", "catch_up"), settings.catch_up_ms),
        (("timeouts", "disk_slow"), settings.disk_slow_ms),
    ):
        if value < DURATION_MS_MIN:
            report.error(
                key_path,
                f"{_format_ms(value)} is too short; the minimum is {_format_ms(DURATION_MS_MIN)} (one engine tick)",
            )
    minimum = HEARTBEATS_PER_TIMEOUT * settings.heartbeat_ms
    if settings.delay_ms < minimum and not report.has_error(("failure_detector", "heartbeat_interval")):
        report.error(
            ("failure_detector", "timeout"),
            f"{_format_ms(settings.delay_ms)} is too short for a heartbeat interval of "
            f"{_format_ms(settings.heartbeat_ms)}; the minimum is {_format_ms(minimum)} ({HEARTBEATS_PER_TIMEOUT} "
            "heartbeats)",
        )


def _format_ms(milliseconds: int) -> str:
    return format_duration(Duration(milliseconds))


def _check_auction(file: ClusterFile, report: ValidationReport) -> None:
    if file.auction == AuctionSection():
        return
    if file.application != "auction":
        report.error(("auction",), f"this section requires application auction, not {file.application}")
    elif file.engine == "epaxos":
        report.error(("auction",), "this section requires an engine with a leader, not epaxos")
    if file.auction.duration == 0:
        report.error(("auction", "duration"), "must be longer than 0ms; to open no auction, remove the key")


def _check_primary_backup(file: ClusterFile, report: ValidationReport) -> None:
    mode = Mode(file.primary_backup.mode)
    if file.engine != "primary-backup":
        if mode != Mode.SAFE:
            report.error(("primary_backup", "mode"), f"this key requires engine primary-backup, not {file.engine}")
        return
    if file.leader_election is not None:
        report.error(("leader_election",), "primary-backup always uses the leader queue; remove the key")
    if mode == Mode.NO_PARTITIONS:
        report.warn(
            ("primary_backup", "mode"),
            "the primary is chosen without a quorum, so a network partition causes split brain and loses "
            "acknowledged commands (see `paxosctl guide engines`)",
        )
    elif len(file.nodes) == 2:
        report.warn(
            ("nodes",),
            "a quorum of 2 nodes requires both, so the cluster is unavailable if either fails "
            "(see `paxosctl guide engines`)",
        )


def _check_application(application: str, engine: str, base_dir: Path, report: ValidationReport) -> None:
    try:
        app = find_application(application, base_dir) if application else None
        if application and app is None:
            parse_choice(application, tuple(APPLICATIONS))
        if app is not None and engine == "epaxos" and isinstance(app.state_machine(), RequiresLeader):
            report.error(("engine",), f"application {app.name} requires an engine with a leader; use multipaxos")
    except ValueError as error:
        report.error(("application",), str(error))


def _check_epaxos(file: ClusterFile, settings: Settings, report: ValidationReport) -> None:
    if not isinstance(settings, EPaxosSettings):
        if file.epaxos != EPaxosSection():
            report.error(("epaxos",), f"this section requires engine epaxos, not {file.engine}")
        return
    if file.leader_election is not None:
        report.error(("leader_election",), "epaxos has no leader election; remove the key")
    if file.read_mode and ReadMode(file.read_mode) is ReadMode.READ_INDEX:
        report.error(("read_mode",), "epaxos has no leader and does not support read-index; remove the key")
    if file.alpha is not None:
        report.error(("alpha",), "epaxos has no pipeline window; remove the key")
    for name, value in (
        ("retransmit_timeout", settings.retransmit_timeout_ms),
        ("recovery_timeout", settings.recovery_timeout_ms),
        ("execution_stall_timeout", settings.execution_stall_timeout_ms),
    ):
        if value < DURATION_MS_MIN:
            report.error(
                ("epaxos", name),
                f"{_format_ms(value)} is too short; the minimum is {_format_ms(DURATION_MS_MIN)} (one engine tick)",
            )
    if settings.recovery_timeout_ms < settings.retransmit_timeout_ms and not report.has_error(
        ("epaxos", "retransmit_timeout")
    ):
        report.error(
            ("epaxos", "recovery_timeout"),
            f"{_format_ms(settings.recovery_timeout_ms)} is too short; it must be at least retransmit_timeout "
            f"({_format_ms(settings.retransmit_timeout_ms)}), so that the command leader can retransmit first",
        )


def _check_node_count(nodes: list[NodeSection], engine: str, report: ValidationReport) -> None:
    count = len(nodes)
    if report.has_error(("nodes",)):
        return
    if count == 0:
        report.error(("nodes",), "the list is empty; specify 1, 3, 5, 7 or 9 nodes (2F+1 nodes tolerate F failures)")
    elif count > NODES_MAX:
        report.error(("nodes",), f"too many nodes ({count}); the maximum is {NODES_MAX}")
    elif count % 2 == 0 and engine != "primary-backup":
        report.error(
            ("nodes",),
            f"{count} nodes tolerate no more failures than {count - 1}; use {count - 1} or {count + 1} "
            "(2F+1 nodes tolerate F failures)",
        )


def _check_uniqueness(nodes: dict[int, NodeSection], base_dir: Path, report: ValidationReport) -> None:
    ids: dict[int, int] = {}
    endpoints: dict[tuple[str, int], str] = {}
    data_dirs: dict[tuple[str, Path], int] = {}
    for index, node in nodes.items():
        if node.id in ids:
            report.error(("nodes", index, "id"), f"ID {node.id} is already used by nodes[{ids[node.id]}]")
        ids.setdefault(node.id, index)
        for key, address in (("address", node.address), ("http", node.http), ("etcd", node.etcd)):
            if address is None:
                continue
            if address.normalized in endpoints:
                report.error(("nodes", index, key), f'"{address}" is already used by {endpoints[address.normalized]}')
            endpoints.setdefault(address.normalized, f"nodes[{index}].{key}")
        if problem := describe_tilde_problem(base_dir, node.data_dir):
            report.error(("nodes", index, "data_dir"), problem)
        # Nodes on different hosts may use the same path.
        host_and_dir = (node.address.normalized[0], resolve_path(base_dir, node.data_dir))
        if host_and_dir in data_dirs:
            report.error(
                ("nodes", index, "data_dir"), f"{host_and_dir[1]} is already used by nodes[{data_dirs[host_and_dir]}]"
            )
        data_dirs.setdefault(host_and_dir, index)


def _check_addresses(nodes: dict[int, NodeSection], report: ValidationReport) -> None:
    loopback = {index: is_loopback(node.address) for index, node in nodes.items()}
    for index, node in nodes.items():
        if node.address.is_wildcard:
            report.error(
                ("nodes", index, "address"),
                f'"{node.address}" is a wildcard address; specify the address that peers and clients connect to '
                "(use --listen to bind to all interfaces)",
            )
        elif loopback[index] and not all(loopback.values()):
            report.warn(("nodes", index, "address"), f'"{node.address}" is not reachable from other hosts')


def _check_etcd_addresses(nodes: dict[int, NodeSection], application: str, report: ValidationReport) -> None:
    for index, node in nodes.items():
        key_path = ("nodes", index, "etcd")
        if node.etcd is None:
            if application == "etcd":
                report.warn(key_path, "the key is not set, so this node does not serve etcd clients")
        elif application != "etcd":
            report.error(key_path, f"this key requires application etcd, not {application}")
        elif node.etcd.is_wildcard:
            report.error(
                key_path,
                f'"{node.etcd}" is a wildcard address; specify the address that clients connect to '
                "(use --etcd-listen to bind to all interfaces)",
            )


def _check_extra_names(names: list[str], report: ValidationReport) -> None:
    for index, name in enumerate(names):
        if not report.has_error(("tls_extra_names", index)):
            try:
                parse_address(str(Address(name, 1)))
            except ValueError:
                report.error(("tls_extra_names", index), f'"{name}" is neither a host name nor an IP address')


def is_loopback(address: Address) -> bool:
    host = address.normalized[0]
    return host.startswith("127.") or host == "::1"
