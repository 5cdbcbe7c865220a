"""Handling of client commands, which are queued for proposal, rejected or redirected."""

from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.types import NO_CLIENT
from paxos_twisted.consensus.engine import ReturnCause, ReturnedBatch
from paxos_twisted.protocol.client import OutcomeUnknown, Reply, RequestRejected
from paxos_twisted.protocol.command import Command, KeyedCommand, Run, split_run, wrap_in_array
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.integrity.peer_progress import PeerProgress
from paxos_twisted.replica.interfaces import ReplicaIO
from paxos_twisted.replica.requests.flow_control import FlowControl
from paxos_twisted.replica.requests.proposal_queue import ProposalQueue
from paxos_twisted.replica.status import ReplicaStatus
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class RequestHandler:
    """Handler that enqueues client commands, and replies to those that will get no result from this node.

    Args:
        config: The replica's settings.
        state: Decodes commands, and determines whether they may need disk space.
        io: Provides the event sink and the amount of free space.
        reply: Sends a reply to a client.
        proposals: Receives the accepted commands.
        flow_control: Is charged for the accepted commands.
        progress: Determines whether a majority has free disk space.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicatedState,
        io: ReplicaIO,
        reply: Callable[[int, Reply], None],
        *,
        proposals: ProposalQueue,
        flow_control: FlowControl,
        progress: PeerProgress,
    ) -> None:
        self._limits = config.limits
        self._state = state
        self._disk = io.disk
        self._reply = reply
        self._on_event = io.host.on_event
        self._proposals = proposals
        self._flow_control = flow_control
        self._progress = progress

    def on_requests(self, body: Run, commands: Sequence[Command[Any]], cost: int = 0) -> None:
        """Handle a batch of commands, enqueuing it as a whole when possible."""
        if not self._progress.quorum_has_space:
            body, commands = self._filter_for_low_space(body, commands)
            if not commands:
                return
        self._flow_control.charge(len(commands), cost or len(commands))
        proposals = self._proposals
        if not proposals.uses_time and proposals.fits(body):
            proposals.add(body, commands)
            return
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if (reply := proposals.stamp_and_add(raw, command)) is not None:
                self._reply(command.client, reply)

    def redirect(self, commands: Sequence[Command[Any]], status: ReplicaStatus) -> None:
        """Reply to commands that arrived while this node accepts none."""
        for command in commands:
            self._reply(command.client, status.make_redirect(command.client, command.seq))

    def on_returned(self, returned: ReturnedBatch, status: ReplicaStatus) -> None:
        """Reply to the clients of commands that the engine has rejected or abandoned."""
        body = returned.batch.body
        count = returned.batch.count
        decoded = self._proposals.pop_decoded(body)
        commands = self._state.decoder.decode(wrap_in_array(body, count)) if decoded is None else decoded[0]
        verb = "leads" if status.is_ordered else "serves"
        for command in commands:
            if command is None or command.client == NO_CLIENT:
                continue
            client = command.client
            seq = command.seq
            reply: Reply
            if returned.proposed:
                # Suppose that one follower voted for the command before this node stepped down. The next leader can
                # find that vote and decide it. A client that was told of a failure could send the command again as a
                # new request, and it would be applied twice. A retry with the same `seq` is deduplicated [rule 21].
                reply = OutcomeUnknown(
                    client, seq, f"node {status.node} no longer {verb}; retry the request with the same seq"
                )
            elif returned.reason == ReturnCause.OVERLOADED:
                reply = RequestRejected(
                    client, seq, "overloaded", f"node {status.node} has {self._limits.proposals} requests in flight"
                )
            else:
                reply = status.make_redirect(client, seq)
            self._reply(client, reply)

    def _filter_for_low_space(self, body: Run, commands: Sequence[Command[Any]]) -> tuple[Run, Sequence[Command[Any]]]:
        """Reject the commands that need disk space, and return the rest."""
        accepted: list[tuple[bytes, Command[Any]]] = []
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            if isinstance(command, KeyedCommand) or self._needs_disk_space(raw, command.op):
                self._reject_disk_full(command)
            else:
                accepted.append((raw, command))
        return b"".join([raw for raw, _ in accepted]), [command for _, command in accepted]

    def _needs_disk_space(self, raw: bytes, op: Any) -> bool:
        """Return whether a command must be rejected while disk space is low."""
        is_admitted = self._flow_control.admits_on_low_space(len(raw), self._disk.free_bytes)
        return not is_admitted or self._may_grow_state(op)

    def _may_grow_state(self, op: Any) -> bool:
        try:
            return self._state.application.may_grow_state(op)
        except Exception as error:
            self._on_event(ApplicationFailed.from_exception("propose", error, op))
            return True

    def _reject_disk_full(self, command: Command[Any]) -> None:
        text = "the disks of a majority are nearly full; only reads and operations that free space are accepted"
        self._reply(command.client, RequestRejected(command.client, command.seq, "disk-full", text))
