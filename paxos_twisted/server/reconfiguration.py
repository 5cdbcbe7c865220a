"""Execution of the outputs of `paxos_twisted.replica.reconfiguration`.

Clients stay connected during the transition. Their requests are paused until the new members can serve them. If that
takes too long, the clients are asked to retry.
"""
# mypy: disallow-untyped-calls=False

import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.types import NO_NODE
from paxos_twisted.consensus.exported_state import InitialState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.learner import ReconfigurationConfig
from paxos_twisted.replica.peer_requests import LogMessage, Request, RequestError
from paxos_twisted.replica.reconfiguration import (
    AnnounceMembers,
    FinishTurn,
    LeaveEpoch,
    Output,
    Reconfigurator,
    ReplaceLog,
    SaveLastKnown,
    StartEpoch,
    StopForUpgrade,
    SuspendDriver,
    WriteTransition,
)
from paxos_twisted.server.assemble import NodeComponents
from paxos_twisted.server.peer_fetcher import PeerFetcher, list_peers, make_peer_client
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted.storage.directory import enter_epoch, is_disk_full_error
from paxos_twisted.storage.member_cache import MemberJoinTimes, load_last_known_members, save_last_known_members

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService

DISK_FULL_RETRY_S: Final = 1.0

log = Logger()


class ReconfigurationService(Service):
    """Service that runs the reconfiguration state machine."""

    name = "epochs"

    def __init__(self, node: "NodeService") -> None:
        data_dir = node.config.node(node.node).data_dir
        self.machine: Reconfigurator
        self._node = node
        self._join_times = MemberJoinTimes(data_dir)
        self._last_known = load_last_known_members(data_dir)
        self._fetcher = PeerFetcher(
            node.node, node.config.shared, lambda peer, timeout_s: make_peer_client(node.identity, peer, timeout_s)
        )

    def stopService(self) -> None:
        """Interrupt any download."""
        super().stopService()
        self._fetcher.stop()

    def on_recovered(self, components: NodeComponents) -> None:
        """Create the state machine for the first driver."""
        node = self._node
        config = ReconfigurationConfig(node.node, node.config.shared.cluster, list_peers(node.file_config))
        self.machine = Reconfigurator(
            config, components.driver, list_peers(node.config), self._last_known, int(time.monotonic() * 1000)
        )

    def learner_users(self) -> UserTable:
        """Return the user table that the node has replicated as a learner."""
        return UserTable() if self._node.components is None else self.machine.learner.users

    def join_times_ms(self) -> dict[str, int]:
        """Return each member's join time in Unix milliseconds, keyed by node ID, and persist any new entries."""
        if self._node.components is None:
            return {}
        members = self._node.components.driver.join_guard.metadata.initial_members
        if self._join_times.update(storage_id for _, storage_id in members):
            self.run_in_thread(self._join_times.save)
        return {str(node): self._join_times.join_times_ms[storage_id] for node, storage_id in members}

    def run(self) -> None:
        """Execute the state machine's outputs."""
        node = self._node
        try:
            while not node.failure and (output := self.machine.next_output()) is not None:
                assert node.components is not None
                self._execute(output, node.components)
        except Exception:
            node.fail("epoch transition failed", Failure())

    def _execute(self, output: Output, components: NodeComponents) -> None:
        node = self._node
        match output:
            case SuspendDriver():
                pause_clients(components, node.inputs)
                node.inputs.is_stopped = components.clients.availability.is_draining = True
            case FinishTurn():
                node.reactor.callLater(0, self._respond, None, output)
                node.turn.schedule_flush()
            case LeaveEpoch():
                self._leave_epoch(components, output)
            case WriteTransition():
                node.store.flush()
            case StartEpoch():
                node.switch_epoch(*output)
            case ReplaceLog():
                Deferred.fromCoroutine(self._replace_log(components, *output)).addErrback(
                    partial(node.fail, "epoch transition failed")
                )
            case AnnounceMembers():
                components.clients.announce_members(output.members)
            case SaveLastKnown():
                self.run_in_thread(partial(save_last_known_members, node.store.path, output.last_known))
            case StopForUpgrade():
                node.fail(f"the next epoch {describe_incompatibility(output.format)}", None)
            case LogMessage():
                (log.warn if output.is_warning else log.info)("{text}", text=output.text)
            case _:
                response = self.run_in_thread(partial(self._fetcher.execute, output))
                response.addErrback(_to_request_error).addCallback(self._respond, output)

    def _respond(self, response: object, request: Request | FinishTurn) -> None:
        if not self._node.is_stopping:
            self.machine.on_response(request, response)
            self.run()

    def _leave_epoch(self, components: NodeComponents, output: LeaveEpoch) -> None:
        epoch = output.next_epoch
        names = ", ".join(map(str, sorted(member.node for member in epoch.members)))
        log.info("entering epoch {epoch} with members {members}", epoch=epoch.number, members=names)
        self._node.events.event_log.record("reconfigured")
        components.links.stop()
        components.hasher.stop()
        components.clients.announce_members(epoch.members)
        components.clients.pending.abort_all(
            f"membership changed at node {self._node.node}; retry the request with the same seq", output.successor
        )
        components.driver.reads.abort_pending()
        components.clients.availability.is_removed = lambda: output.is_removed

    async def _replace_log(
        self, components: NodeComponents, metadata: NodeMetadata, build_state: Callable[[], InitialState]
    ) -> None:
        node, storage_id = self._node, components.driver.join_guard.storage_id

        async def replace_log() -> None:
            initial_state = await self.run_in_thread(build_state)
            write_log = partial(enter_epoch, node.store.path, node.config.shared.cluster, node.node, storage_id)
            has_warned = False
            while True:
                try:
                    await self.run_in_thread(partial(write_log, metadata, initial_state, node.store.durable_seq))
                    break
                except (OSError, sqlite3.Error) as error:
                    if not is_disk_full_error(error) or node.is_stopping:
                        raise
                if not has_warned:
                    has_warned = True
                    log.warn("disk is full; the epoch transition needs space for two copies of the state")
                await deferLater(cast(IReactorTime, node.reactor), DISK_FULL_RETRY_S)
            node.application.format = initial_state.format

        await node.restart_with_new_log(metadata, lambda: Deferred.fromCoroutine(replace_log()))

    def run_in_thread(self, function: Callable[[], Any]) -> "Deferred[Any]":
        """Run a blocking function in the reactor's thread pool, and return a Deferred of its result."""
        reactor: Any = self._node.reactor
        return deferToThreadPool(reactor, reactor.getThreadPool(), function)


def _to_request_error(failure: Failure) -> RequestError:
    log.failure("membership poll failed", failure)
    return RequestError(failure.getErrorMessage())


def pause_clients(components: NodeComponents, inputs: FailStopDriver) -> None:
    """Pause client requests until the next epoch can accept or redirect them."""
    old_driver = components.driver

    def can_resume() -> bool:
        new_driver = inputs.driver
        if new_driver is old_driver:
            return components.clients.availability.is_removed()
        return new_driver.accepts_commands or new_driver.leader != NO_NODE or not new_driver.join_guard.is_participating

    components.clients.admission.pause(can_resume)
