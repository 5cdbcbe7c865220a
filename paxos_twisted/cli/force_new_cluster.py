"""paxosctl rescue: a majority is gone for good, and the cluster goes on from what one node has."""

import contextlib
import os
import secrets
import sqlite3
import time
from pathlib import Path
from random import Random
from typing import NamedTuple

import click

from paxos_twisted.admin.admin_client import MemberStatus, NodeStatus, all_statuses
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import Settings, chosen, fail, print_json, with_settings
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import LogDamaged
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import size_of_values
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import Seat
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotError, UnsupportedCommandError
from paxos_twisted.storage.directory import DATABASE, Lock, enter_epoch, first_state, standing_of
from paxos_twisted.storage.errors import StoreError
from paxos_twisted.storage.member_cache import Later, Since, noted_founders
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted.storage.verify import check_terms, examine, open_log


class Rest(NamedTuple):
    """What is left of a cluster: all that one node has stored, decided or not."""

    state: ReplicatedState
    standing: Standing
    stored_ms: int
    """When it stored the last command, since 1970, by its own clock; 0: it has only got a whole state."""
    unusable: int
    """Later commands that it has, too, but not all before them."""
    findings: list[str]


@click.command()
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_settings
def rescue(settings: Settings, node: str, yes: bool) -> None:
    """Go on from the data of one node, when most others are lost for good.

    Type it on the machine of NODE, which must be stopped. First it says what the node knows and what may be lost. If
    you agree, NODE becomes a cluster of its own, which others can join. It never listens to the old nodes again.
    """
    config = settings.config()
    if node == "all":
        raise click.UsageError("One node is rescued: the one that knows most.")
    (one,) = chosen(config, node)
    path = config.node(one).data_dir
    standing = standing_of(path)
    seats = config.seats_of(one, standing, noted_founders(path))
    then = config.with_seats(one, seats)
    _check_none_serves(settings, config, one, [*seats, *Later(path).seats(standing), *config.seats])
    _check_others(settings, then, one, dict(standing.founders))
    try:
        rest = read_rest(then, one, path)
        facts = _facts(then, one, rest)
        click.echo("\n".join(facts), err=settings.is_json)
        if not yes:
            click.confirm("\nGo on from this, and leave the other nodes behind?", abort=True, err=True)
        kept = _begin(config, one, path, rest)
    except StoreError as error:
        fail(f"node {one}: {error}")
    except (OSError, sqlite3.Error) as error:
        fail(f"node {one}: {path}: {error}")
    others = ", ".join(str(member) for member in config.members if member != one)
    is_old = set(then.members) != set(config.members)
    choose = " The file names other nodes than the last members: write there those that you want." * is_old
    steps = [
        f"1. Start node {one} as always. It serves clients at once, alone.",
        f"2. Start the other nodes of {config.path} ({others}), on lost disks with --first-start.{choose}",
        "3. Let them in: paxosctl members set",
    ]
    if settings.is_json:
        print_json({"node": one, "slot": rest.state.applied, "facts": facts, "kept": str(kept), "next": steps})
        return
    click.echo(f"\nNode {one} is a cluster of its own now. What to do next:\n")
    click.echo("\n".join(f"  {step}" for step in steps))
    click.echo(
        "\nOld nodes that are found again can be let in, too. But do not start most of them before step 3: while "
        f"node {one} is away they would go on as the old cluster.\n"
        f"The old log is kept in {kept}. Delete it when you are content."
    )


def _check_none_serves(settings: Settings, config: Config, one: NodeId, seats: list[Seat]) -> None:
    """The cluster may have gone on without this node, so the members that others know of are asked too. One id may
    stand at several addresses here."""
    known, asked = {(seat.node, seat.http) for seat in seats if seat.node != one}, set[tuple[NodeId, str]]()
    while others := dict(known - asked):
        asked |= others.items()
        apis = {node: settings.api(config, MemberStatus(node, "", http)) for node, http in others.items()}
        for node, status in sorted(all_statuses(apis).items()):
            if isinstance(status, NodeStatus) and status.cluster == config.shared.cluster:
                if status.ready:
                    advice = f"start node {one}, or let it in: paxosctl members set"
                    fail(f"node {node} serves clients, so nothing is lost: {advice}")
                told = status.later_members or status.members
                known |= {(NodeId(other.node), other.http) for other in told if other.node != one}


def _check_others(settings: Settings, config: Config, one: NodeId, identities: dict[NodeId, str]) -> None:
    """A cluster that could serve is not to be rescued. Nodes that have lost their disks do not count."""
    statuses = all_statuses({node: api for node, api in settings.apis(config).items() if node != one})
    seen = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    up = [status.node for status in seen if status.identity == identities.get(NodeId(status.node))]
    if starting := [status.node for status in seen if status.is_starting]:
        fail(f"node {starting[0]} reads its log, so nobody knows yet what it has: wait for it, or stop it")
    if len(config.nodes) == 1:
        fail(f"node {one} is the only member, so it needs no rescue: start it")
    if len(up) + 1 > len(config.nodes) // 2:
        fail(
            f"node {' and '.join(map(str, up))} still has data: start node {one}, and a majority goes on by itself. "
            "If it does not, stop all nodes and type this again"
        )


def read_rest(config: Config, one: NodeId, path: Path) -> Rest:
    """The state after all that the node has stored, as far as nothing is missing before it.

    Raises:
        StoreError: the data directory cannot be used, or is in use.
        OSError, sqlite3.Error: the disk failed.
    """
    if not path.is_dir():
        fail(f"node {one}: the data directory {path} does not exist")
    if path.stat().st_uid != os.geteuid():  # the node could not read what is written here
        fail(f"the data directory {path} belongs to {path.owner()}: type this as that user (sudo -u {path.owner()} …)")
    lock = Lock(path)
    try:
        with contextlib.closing(open_log(path)) as connection:  # closing it copies the write-ahead file into the log
            seal, recovered, _ = found = examine(path, connection, config.shared.cluster, one)
        check_terms(path, found, config.shared.terms)
    finally:
        lock.release()
    if recovered.snapshot_lost is not None:
        fail(f"node {one} cannot be rescued: " + "; ".join(recovered.findings))
    try:
        state, unusable = _settled(config, one, recovered, seal.about.format)
    except (SnapshotError, UnsupportedCommandError) as error:
        fail(f"node {one} cannot be rescued: {error}")
    if state.applied == NO_SLOT:
        fail(f"node {one} has no data: there is nothing to rescue")
    return Rest(state, recovered.standing, recovered.last.date_ms, unusable, recovered.findings)


def _settled(config: Config, one: NodeId, recovered: Recovered, format_no: int) -> tuple[ReplicatedState, int]:
    """Let the engine take everything in the log as decided, and apply what it gives out."""
    shared = config.shared
    kind = ENGINES[shared.engine]
    application = APPLICATIONS[shared.application].state_machine()
    application.format = format_no
    state = ReplicatedState(application, shared.session_expiry, is_ordered=kind.is_ordered, state_mib=shared.state_mib)
    recovered.fill(state)
    records = [*recovered.records, kind.as_decided(recovered.records)]
    members, snapshot = config.members, recovered.floor
    try:
        engine = kind.make(
            one, members, shared.settings, Random(0), records, recovered.lost, snapshot, state.applied,
            application=application, part=state.engine_part,
        )  # fmt: skip
    except LogDamaged as damaged:
        fail(f"node {one} cannot be rescued: {damaged}")
    while runs := engine.take_output().decided:
        for run in runs:
            if state.seal is None:
                state.apply(run.slot, state.decode_run(run.slot, run.count, run.body))
    if not kind.is_ordered:
        return state, int(engine.status()["log"]["buffered_slots"])
    ends = [record.header.slot + record.header.count - 1 for record in recovered.records if size_of_values(record)]
    return state, max([0, *(end - state.applied for end in ends)])


def _facts(config: Config, one: NodeId, rest: Rest) -> list[str]:
    """What the node knows, and what may be lost."""
    state = rest.state
    members = ", ".join(map(str, sorted(seat.node for seat in rest.standing.seats) or config.members))
    if rest.stored_ms:
        last = f"It stored the last command on {_date(rest.stored_ms)}"
    elif since_ms := Since(config.node(one).data_dir).dates_ms.get(dict(rest.standing.founders).get(one, "")):
        last = f"It has stored no command since it became a member on {_date(since_ms)}"
    else:
        last = "It got that as a whole, and does not know when"
    facts = [
        f"Cluster {config.shared.cluster}, epoch {state.epoch}, nodes {members}.",
        f"Node {one} has everything up to slot {state.applied}. {last}.",
        "Lost: what clients were answered after that, and perhaps single answers of the second before.",
        "If the node was behind the others at that time, more is lost.",
    ]
    if rest.unusable:
        facts.append(f"It has {rest.unusable} later commands, but not all before them: they are lost, too.")
    if state.seal is not None:
        seats = ", ".join(map(str, sorted(seat.node for seat in state.seal.members)))
        facts.append(f"Its last command gives the cluster to nodes {seats}: if one of them has data, rescue that one.")
    if rest.standing.forgotten:
        facts.append(f"Its data directory is not the newest: {rest.standing.forgotten}.")
    return [*facts, *(f"Damage: {finding}." for finding in rest.findings)]


def _date(ms: int) -> str:
    return time.strftime("%Y-%m-%d at %H:%M:%S", time.localtime(ms / 1000))


def _begin(config: Config, one: NodeId, path: Path, rest: Rest) -> Path:
    """Replace the log by that of a new cluster, which has one node. Returns where the old one is kept.

    Raises:
        StoreError, OSError, sqlite3.Error: as above.
    """
    node, state = config.node(one), rest.state
    now = time.gmtime()
    kept = path / time.strftime("before-rescue-%Y%m%d-%H%M%S.db", now)
    os.link(path / DATABASE, kept)
    identity = secrets.token_hex(16)
    seat = Seat(one, str(node.address), str(node.http or ""), identity)
    standing = Standing(
        founders=((one, identity),),
        is_member=True,
        epoch=state.epoch + 1,
        seats=(seat,),
        rescue=f"{time.strftime('%Y-%m-%d %H:%M:%S UTC', now)} {secrets.token_hex(4)}",
    )
    enter_epoch(path, config.shared.cluster, one, identity, standing, first_state(state))
    return kept
