"""Makes the parts of a node from what its log held, and joins them."""

import os
import random
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import Engine, LinkState
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.read_index import ReadingMessage
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.state_transfer import TransferMessage
from paxos_twisted.observability.applied_log import AppliedLog
from paxos_twisted.observability.events import Durations, Events
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.replica.interfaces import Shell
from paxos_twisted.replica.proposer_time import ProposerTime
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.clients.reply_delay import AnswerDelay
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.server.peers.faults import FaultLayer, Rule
from paxos_twisted.server.peers.manager import PeerLinks
from paxos_twisted.server.runtime_options import NO_EXTRAS, Extras
from paxos_twisted.server.state_hash import StateHasher
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted.storage.sqlite_store import SqliteStore
from paxos_twisted.transport.transport import Sockets


class Parts(NamedTuple):
    """What a node consists of once its log has been read."""

    driver: Driver
    links: PeerLinks
    clients: ClientPort
    hasher: StateHasher
    date: AgreedTime


def message_type(config: Config) -> Any:
    """The union of all messages between the nodes of this cluster."""
    return ENGINES[config.shared.engine].message_type | TransferMessage | ReadingMessage


def assemble(
    *,
    config: Config,
    node: NodeId,
    identity: Identity | None,
    application: Application,
    recovered: Recovered,
    store: SqliteStore,
    inputs: Inputs,
    shell: Shell,
    sockets: Sockets,
    connections: Connections,
    metrics: Metrics,
    events: Events,
    on_link: Callable[[NodeId, LinkState], None],
    extras: Extras = NO_EXTRAS,
    before: Parts | None = None,
    learned: ReplicatedState | None = None,
) -> Parts:
    """Make and join the parts. Nothing is sent or dialled yet. `before`: those of the epoch before, of which state and
    clients stay; unless the node has `learned` another state, of this `application`.

    Raises:
        SnapshotError: the snapshot does not decode, though its digest is right: it is of another version.
    """
    shared = config.shared
    kind = ENGINES[shared.engine]
    if before is None:
        state = ReplicatedState(
            application, shared.session_expiry, is_ordered=kind.is_ordered, state_mib=shared.state_mib
        )
    else:
        state = learned or before.driver.state
    recovered.fill(state)
    engine: Engine = kind.make(
        node,
        config.members,
        shared.settings,
        random.Random(os.urandom(16)),
        recovered.records,
        recovered.lost,
        recovered.floor,
        state.applied,
        application=application,
        part=state.engine_part,
        named=[seat.node for seat in recovered.standing.seats],
    )
    local = LocalNode(
        node=node,
        members=config.members,
        cluster=shared.cluster,
        application=shared.application,
        settings=shared.digest(),
        epoch=state.epoch,
        rescue=recovered.standing.rescue,
        format=application.format,
        identity=identity,
    )
    standing = recovered.standing
    if extras.is_newest_copy:
        standing = msgspec.structs.replace(standing, place=store.place)
    links = PeerLinks(
        local=local,
        addresses={peer.id: peer.address for peer in config.nodes if peer.id != node},
        message_type=message_type(config),
        sockets=sockets,
        connections=connections,
        receive=inputs.on_message,
        on_link=on_link,
        rng=random.Random(os.urandom(16)),
    )
    clients = (
        before.clients
        if before and learned is None
        else ClientPort(
            local=local,
            application=application,
            addresses=config.addresses,
            connections=connections,
            requests=inputs,
            applied=lambda: state.birth,
            metrics=metrics,
            delay=_answer_delay(extras, application, connections),
            takes_reads=not shared.reads_take_slots,
            users=state.users,
        )
    )
    clients.addresses, clients.is_draining = config.addresses, False
    clients.tell_members(standing.seats)
    state.is_awaited = clients.is_here
    _apply_test_settings(extras, engine, links, recovered)
    date = AgreedTime(
        lambda: time.time_ns() // 1_000_000, lambda: time.monotonic_ns() // 1_000_000, len(config.members)
    )
    inputs.driver = driver = Driver(
        node=node,
        engine=engine,
        state=state,
        disk=store,
        network=links,
        clients=clients,
        shell=shell,
        addresses=config.addresses,
        snapshot_every=shared.snapshot_every,
        snapshot=recovered.newest,
        floor=recovered.floor,
        last_record=recovered.last_seq,
        identity=recovered.identity,
        place=store.place,
        standing=standing,
        goes_on=before is not None,
        obstacle=links.obstacle,
        meter=Durations(metrics, events),
        clock=time.perf_counter,
        time=ProposerTime(application, date, random.Random(os.urandom(16))),
        feeds=clients.feeds,
        on_applied=None if extras.applied_log is None else AppliedLog(extras.applied_log).on_applied,
    )
    clients.has_left = lambda: bool(driver.participation.standing.forgotten)
    return Parts(driver, links, clients, StateHasher(connections.clock, state, driver.coverage), date)


def _answer_delay(extras: Extras, application: Application, connections: Connections) -> AnswerDelay | None:
    if not extras.answer_delay_ms or not application.waiting_operations:
        return None
    return AnswerDelay(connections.clock, extras.answer_delay_ms / 1000, application.waiting_operations)


def _apply_test_settings(extras: Extras, engine: Engine, links: PeerLinks, recovered: Recovered) -> None:
    if extras.loss:
        rule = Rule(loss=extras.loss)
        links.set_faults(FaultLayer((rule,), random.Random(os.urandom(16)), links.now_ms()))
    if extras.skip_slots and isinstance(engine, MultiPaxos) and not recovered.last_seq:
        engine.proposer.skips = extras.skip_slots
