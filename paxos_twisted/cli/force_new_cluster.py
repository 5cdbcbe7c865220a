"""`paxosctl force-new-cluster`: forced recovery from one node's data after permanent quorum loss."""

import contextlib
import os
import secrets
import sqlite3
import time
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import NamedTuple

import click

from paxos_twisted.admin.admin_client import NodeError, NodeTlsError, NodeUnreachableError, fetch_statuses
from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options, print_json, select_nodes
from paxos_twisted.cli.point_in_time import format_instant
from paxos_twisted.cli.revocations import Revocation, apply_revocation, apply_revocation_file
from paxos_twisted.common.incarnation import derive_incarnation, extract_start_ms
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Slot
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DecidedRun, Engine, LogCorruptError, StoredState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import DecisionRecord, LogRecord, payload_size
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.runs import RangeSet
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.exported_state import make_recovery_state
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.replica.integrity.replay_check import ReplayVerifier
from paxos_twisted.statemachine.applications.versions import ApplicationVersionError
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replicated_state import ReplicatedState, UnsupportedCommandError
from paxos_twisted.statemachine.snapshot_format import SnapshotError
from paxos_twisted.storage.directory import DATABASE_FILE, DirectoryLock, enter_epoch, make_storage_id, read_metadata
from paxos_twisted.storage.errors import REPLACEMENT_ADVICE, StorageCorruptError, StoreError, describe_error
from paxos_twisted.storage.member_cache import MemberJoinTimes, load_initial_members, load_last_known_members
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.verify import check_immutable_settings, open_log, verify_store
lazy from paxos_twisted.cli.stored_revocations import find_revocations


class SurvivingState(NamedTuple):
    """The state recovered from one node's log, including undecided commands."""

    state: ReplicatedState
    decided_slot: Slot
    """The last slot that the node knew to be decided. The later ones are its votes."""
    metadata: NodeMetadata
    last_write_ms: int
    """The node's Unix time when it last stored a command, or 0 if it has only received a snapshot."""
    unusable_commands: int
    """The number of stored commands that cannot be applied because earlier ones are missing."""
    findings: list[str]
    kept_revocations: list[str]
    """A notice for each revocation that was applied although it is among the unusable commands."""


@click.command("force-new-cluster")
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@pass_options
def force_new_cluster(options: GlobalOptions, node: str, yes: bool) -> None:
    """Recover from permanent quorum loss.

    Creates a one-member cluster from NODE's data. Acknowledged writes may be lost.

    Stop NODE and run this command on its host. It summarizes the possible data loss and prompts for confirmation.
    Afterward, NODE rejects messages from the old cluster, and other nodes can join it.
    """
    config = options.config()
    if node == "all":
        raise click.UsageError("Specify a single node, preferably the most up-to-date one.")
    (node_id,) = select_nodes(config, node)
    path = config.node(node_id).data_dir
    try:
        metadata = read_metadata(path)
    except StoreError as error:
        fail(f"node {node_id}: {error}")
    member_infos = config.resolve_members(metadata, load_initial_members(path))
    last_config = config.with_members(node_id, member_infos)
    known_members = [*member_infos, *load_last_known_members(path).get_members_if_newer(metadata), *config.member_infos]

    def check_peers() -> list[str]:
        warnings = _check_cluster_unavailable(options, config, node_id, known_members)
        _check_quorum_lost(options, last_config, node_id, dict(metadata.initial_members))
        return warnings

    warnings = check_peers()
    if warnings and yes:
        fail(f"{warnings[0]} Correct this, or omit --yes to confirm that the cluster is down")
    try:
        with _lock_directory(node_id, path):
            surviving = read_surviving_state(last_config, node_id, path)
            if len(last_config.nodes) == 1 and not (surviving.findings or surviving.metadata.fence_reason):
                fail(f"node {node_id} is the only member and is intact, so recovery is not needed; start the node")
            notices = apply_revocation_file(surviving.state, last_config, is_whole_cluster=True)
            summary = [
                *_summarize_data_loss(last_config, node_id, surviving),
                *(f"Note: {notice}." for notice in notices),
                *warnings,
            ]
            click.echo("\n".join(summary), err=options.is_json)
            if not yes:
                question = "\nCreate a new cluster from this state and remove all other members?"
                click.confirm(question, abort=True, err=True)
            check_peers()  # They may have returned during the replay or the prompt.
            old_log_path = _create_single_member_cluster(config, node_id, path, surviving)
    except StorageCorruptError as error:  # Its own advice is to run this command.
        fail(
            f"node {node_id}: {str(error).removesuffix(REPLACEMENT_ADVICE)}Use an intact node or a backup. If there is "
            "neither, see `paxosctl guide operations replace-a-failed-disk`"
        )
    except StoreError as error:
        fail(f"node {node_id}: {error}")
    except (OSError, sqlite3.Error) as error:
        fail(f"node {node_id}: {path}: {describe_error(error)}")
    others = ", ".join(str(member) for member in config.members if member != node_id)
    removed = [member for member in last_config.members if member != node_id]
    config_is_stale = set(last_config.members) != set(config.members)
    config_hint = " The file does not match the last membership; edit it to list the intended nodes." * config_is_stale
    steps = [f"1. Start node {node_id} as usual. It serves clients immediately."]
    if others or config_is_stale:
        steps += [
            f"2. Start the other nodes in {config.path} ({others}), with --init if their data is lost.{config_hint}",
            "3. Add them to the cluster: paxosctl member apply",
        ]
    if options.is_json:
        print_json(
            {
                "node": node_id,
                "slot": surviving.state.applied,
                "summary": summary,
                "removed": removed,
                "old_log": str(old_log_path),
                "next": steps,
            }
        )
        return
    if removed:
        click.echo(f"\nRemoved members: {', '.join(map(str, removed))}.", nl=False)
    click.echo(f"\nNode {node_id} is now a one-member cluster. Next steps:\n")
    click.echo("\n".join(f"  {step}" for step in steps))
    click.echo()
    if len(last_config.nodes) > 1:
        click.echo(
            "Recovered old nodes can also rejoin. Do not start a majority of them before step 3: if node "
            f"{node_id} is unreachable, they would resume as the old cluster."
        )
    click.echo(f"The old log is kept in {old_log_path}. Delete it after verifying the recovery.")


def _check_cluster_unavailable(
    options: GlobalOptions, config: Config, node_id: NodeId, member_infos: list[MemberInfo]
) -> list[str]:
    """Exit if any node of the cluster is serving clients, and return a warning for each that could not be checked.

    The membership may have changed without this node, so members reported by other nodes are queried too. One node ID
    may therefore have several addresses.
    """
    discovered = {(member.node, member.http) for member in member_infos if member.node != node_id}
    queried = set[tuple[NodeId, str]]()
    warnings = []
    while unqueried := dict(discovered - queried):
        queried |= unqueried.items()
        apis = {node: options.api(config, MemberStatus(node, "", http)) for node, http in unqueried.items()}
        for node, status in sorted(fetch_statuses(apis).items()):
            if isinstance(status, NodeStatus) and status.cluster == config.shared.cluster:
                if status.ready:
                    advice = f"start node {node_id}, or add it with `paxosctl member apply`"
                    fail(f"node {node} is serving clients, so forced recovery is not needed; {advice}")
                reported_members = status.last_known_members or status.members
                discovered |= {(NodeId(other.node), other.http) for other in reported_members if other.node != node_id}
            elif isinstance(status, NodeError) and not _is_down(status):
                warnings.append(f"Node {node} may be serving clients, because it could not be checked: {status}.")
    return warnings


def _is_down(error: NodeError) -> bool:
    """Return whether a request failed for lack of a response, rather than, for example, of valid credentials."""
    return isinstance(error, NodeUnreachableError) and not isinstance(error, NodeTlsError)


def _check_quorum_lost(options: GlobalOptions, config: Config, node_id: NodeId, storage_ids: dict[NodeId, str]) -> None:
    """Exit if a quorum could still form. Nodes that lost their data do not count toward it."""
    statuses = fetch_statuses({node: api for node, api in options.apis(config).items() if node != node_id})
    reachable = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    if stranded := [status.node for status in reachable if status.files_lost]:
        fail(
            f"node {stranded[0]} has lost its files, but its memory may hold later writes; run `paxosctl backup FILE`, "
            "then stop it"
        )
    intact = [status.node for status in reachable if status.storage_id == storage_ids.get(NodeId(status.node))]
    if starting := [status.node for status in reachable if status.is_starting]:
        fail(f"node {starting[0]} is still replaying its log; wait for it to finish, or stop it")
    if intact and len(intact) + 1 > len(config.nodes) // 2:
        fail(
            f"node {' and '.join(map(str, intact))} still has data; start node {node_id} to restore the quorum. "
            "If the cluster does not recover, stop all nodes and retry"
        )


def _lock_directory(node_id: NodeId, path: Path) -> DirectoryLock:
    """Keep the node from starting, because the recovery would discard the writes that it then acknowledged."""
    if not path.is_dir():
        fail(f"node {node_id}: the data directory {path} does not exist")
    if path.stat().st_uid != os.geteuid():  # The node could not read files written by another user.
        fail(f"the data directory {path} belongs to {path.owner()}; run this as that user (sudo -u {path.owner()} …)")
    return DirectoryLock(path)


def read_surviving_state(config: Config, node_id: NodeId, path: Path) -> SurvivingState:
    """Recover the state from the snapshot and log of a stopped node, up to the first gap.

    Raises:
        StoreError: The data directory is invalid.
        OSError: A file operation failed.
        sqlite3.Error: The database cannot be read.
    """
    with contextlib.closing(open_log(path)) as connection:
        codec, recovered, *_ = verified = verify_store(path, connection, config.shared.cluster, node_id)
    check_immutable_settings(path, verified, config.shared.immutable_settings)
    if recovered.lost_snapshot_slot is not None:
        fail(f"node {node_id} cannot be recovered: " + "; ".join(recovered.findings))
    try:
        surviving = _replay_as_decided(config, node_id, recovered, codec.store_header.format)
    except (LogCorruptError, SnapshotError, UnsupportedCommandError, ApplicationVersionError) as error:
        fail(f"node {node_id} cannot be recovered: {error}")
    if surviving.state.applied == NO_SLOT:
        fail(f"node {node_id} has no data to recover")
    return surviving


def _replay_as_decided(
    config: Config, node_id: NodeId, recovered: RecoveryResult, format_version: int
) -> SurvivingState:
    """Apply all logged values as if decided.

    Even a vote from an old round may have been decided and acknowledged, and only the lost nodes could tell.
    """
    shared = config.shared
    engine_spec = ENGINES[shared.engine]
    application = APPLICATIONS[shared.application].state_machine()
    application.format = format_version
    state = ReplicatedState(
        application,
        shared.session_ttl_slots,
        is_ordered=engine_spec.is_totally_ordered,
        state_quota_mib=shared.state_quota_mib,
    )
    unapplied = {change.nonce: (slot, change) for slot, change in find_revocations(recovered.records)}
    for nonce in unapplied:
        state.users.pending_changes[nonce] = partial(unapplied.pop, nonce)  # The outcome is passed as the default.
    # Mismatches are only reported, because this is the last resort if the previous code is lost.
    try:
        recovered.restore_state(state)
    except ReplayMismatchError as error:
        recovered.findings.append(str(error))
    engine_state = b"" if recovered.is_removed else state.engine_state
    # With EPaxos, the dependencies reveal the gaps.
    stop = _find_first_lost_slot(recovered) if engine_spec.is_totally_ordered else None

    def make_engine(*extra_records: LogRecord) -> Engine:
        records = [*recovered.records, *extra_records]
        stored = StoredState(records, (), recovered.floor, state.applied, engine_state)
        return engine_spec.factory(node_id, config.members, shared.settings, Random(0), stored, state.application)

    decided_slot = max((run.slot + run.count - 1 for run in _take_decided(make_engine(), stop)), default=state.applied)
    engine = make_engine(engine_spec.force_commit_record(recovered.records))
    queue = ApplyQueue(state, state.limits, time.monotonic)
    log = RecoveredState(engine, replay_checksum=recovered.end_marker.replay_checksum)
    ReplayVerifier(log, state, queue, lambda error: recovered.findings.append(str(error))).start()
    for run in _take_decided(engine, stop):
        queue.add(run, None)
        while queue.command_count:
            queue.begin_turn()
            list(queue.apply())
    if engine_spec.is_totally_ordered:
        headers = [record.header for record in recovered.records if payload_size(record)]
        unusable_commands = max([0, *(header.slot + header.count - 1 - state.applied for header in headers)])
    else:
        unusable_commands = int(engine.status()["log"]["buffered_slots"])
    kept_revocations = []
    for slot, change in unapplied.values() if unusable_commands else ():
        if slot > state.applied or not engine_spec.is_totally_ordered:  # The snapshot covers the earlier slots.
            revocation = Revocation(change.time_ms, change.issued_ms)
            kept_revocations.append(
                apply_revocation(state, change.name, revocation, is_deleted=change.kind == "delete")
            )
    return SurvivingState(
        state,
        min(decided_slot, state.applied),
        recovered.metadata,
        recovered.end_marker.wall_time_ms,
        unusable_commands,
        recovered.findings,
        list(filter(None, kept_revocations)),
    )


def _find_first_lost_slot(recovered: RecoveryResult) -> Slot | None:
    """Return the first slot whose latest value may have been in a corrupt record, or None if there is none.

    The replay must stop there even if the slot has a readable vote, because the lost record may have overruled it.
    """
    lost: defaultdict[int, RangeSet] = defaultdict(RangeSet)  # By round. A decision has none.
    for header in recovered.lost_headers:
        if (start := max(header.slot, recovered.floor + 1)) < header.slot + header.count:
            lost[header.rnd].add(start, header.slot + header.count)
    for (rnd, slots), record in product(lost.items(), recovered.records):
        header = record.header
        if header.count and (isinstance(record, DecisionRecord) or NO_ROUND < rnd <= header.rnd):
            slots.remove(header.slot, header.slot + header.count)
    return min((start for slots in lost.values() for start, _ in slots), default=None)


def _take_decided(engine: Engine, stop: Slot | None) -> Iterator[DecidedRun]:
    """Yield the decided runs, up to but excluding slot `stop`."""
    while runs := engine.take_output().decided:
        for run in runs:
            if stop is None or run.slot + run.count <= stop:
                yield run
            elif run.slot < stop:
                yield run.split(stop)[0]


def _summarize_data_loss(config: Config, node_id: NodeId, surviving: SurvivingState) -> list[str]:
    """Return lines that describe the recovered state and the writes that may be lost."""
    state = surviving.state
    members = ", ".join(map(str, sorted(member.node for member in surviving.metadata.members) or config.members))
    if surviving.last_write_ms:
        last_write = f"It stored the last command at {format_instant(surviving.last_write_ms)}"
    elif since_ms := MemberJoinTimes(config.node(node_id).data_dir).join_times_ms.get(
        dict(surviving.metadata.initial_members).get(node_id, "")
    ):
        last_write = f"It has stored no command since it became a member at {format_instant(since_ms)}"
    else:
        last_write = "The state came from a snapshot of unknown age"
    summary = [
        f"Cluster {config.shared.cluster}, epoch {state.epoch}, nodes {members}.",
        f"Node {node_id} has commands up to slot {state.applied}, which are known to be decided up to slot "
        f"{surviving.decided_slot}. {last_write}.",
        "Writes acknowledged after that time are lost, as may be some from the preceding second.",
        "If the node was lagging at that time, more writes are lost.",
    ]
    if config.tls_enabled:
        summary.append("Revocations are lost in the same way, so repeat the recent ones after the recovery.")
    if undecided := state.applied - surviving.decided_slot:
        summary.append(f"The last {undecided} will be applied, although the cluster may have decided others instead.")
    if surviving.unusable_commands:
        summary.append(f"{surviving.unusable_commands} later commands follow a gap in the log and will be discarded.")
        summary += [f"Despite the gap, {notice}." for notice in surviving.kept_revocations]
    if state.reconfiguration is not None:
        next_members = ", ".join(map(str, sorted(member.node for member in state.reconfiguration.members)))
        summary.append(
            f"Its last command changes the membership to nodes {next_members}. If one of them has data, recover from "
            "that node instead."
        )
    if surviving.metadata.is_diverged:
        summary.append(f"Its state is wrong, so use another node if possible: {surviving.metadata.fence_reason}.")
    elif surviving.metadata.fence_reason:
        summary.append(f"Its data directory is stale: {surviving.metadata.fence_reason}.")
    return [*summary, *(f"Warning: {finding}." for finding in surviving.findings)]


def _create_single_member_cluster(config: Config, node_id: NodeId, path: Path, surviving: SurvivingState) -> Path:
    """Replace the log with that of a new one-member cluster, and return the path of the old log.

    Raises:
        OSError: A file operation failed.
        sqlite3.Error: The database cannot be written.
    """
    node = config.node(node_id)
    state = surviving.state
    old_log_path = path / time.strftime("before-recovery-%Y%m%d-%H%M%S.db", time.gmtime())
    os.link(path / DATABASE_FILE, old_log_path)
    # Recovery IDs are ordered by their time in seconds, so this must exceed that of any earlier recovery.
    storage_id = make_storage_id(after_ms=extract_start_ms(state.incarnation) + 1000)
    started = time.gmtime(extract_start_ms(derive_incarnation([storage_id])) // 1000)
    member = node.to_member_info(storage_id)
    metadata = NodeMetadata(
        initial_members=((node_id, storage_id),),
        is_member=True,
        epoch=state.epoch + 1,
        members=(member,),
        application_version=state.application_version,
        forced_recovery_id=f"{time.strftime('%Y-%m-%d %H:%M:%S UTC', started)} {secrets.token_hex(4)}",
    )
    enter_epoch(path, config.shared.cluster, node_id, storage_id, metadata, make_recovery_state(state))
    return old_log_path
