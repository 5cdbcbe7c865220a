"""The decided slots of a chat in the node's own log, where the chat assignment compares them between terminals."""

from collections import OrderedDict
from typing import Any, Final

from twisted.logger import Logger

from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.observability.applied_log import Commands, SlotObserver
from paxos_twisted.observability.traces.trace_formatter import describe_command
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.state_machine import StateMachine

REMEMBERED_MESSAGES: Final = 10_000
"""The number of recent messages whose retries are marked."""

log = Logger()


class ChatLog(SlotObserver):
    """An observer that logs one line per slot. A restarted node first lists the slots that it replays."""

    def __init__(self, application: StateMachine) -> None:
        super().__init__()
        self._application = application
        self._slots_by_message: OrderedDict[tuple[str, bytes], int] = OrderedDict()

    def write_commands(self, slot: int, commands: Commands) -> None:
        for current_slot, command in enumerate(commands, slot):
            text = self._describe(current_slot, command)
            log.info("decided slot {slot}: {text}", slot=current_slot, text=text, is_record=True)

    def write_skipped(self, first: int, last: int) -> None:
        log.info("decided slots {first} to {last}: skipped by a snapshot", first=first, last=last, is_record=True)

    def _describe(self, slot: int, command: Command[Any] | None) -> str:
        if command is None or not isinstance(command.op, Post):
            return describe_command(self._application, command)
        post = command.op
        text = f"{post.author} in {post.room}: {post.body}"
        first_slot = self._slots_by_message.setdefault((post.room, post.id), slot)
        if len(self._slots_by_message) > REMEMBERED_MESSAGES:
            self._slots_by_message.popitem(last=False)
        return text if first_slot == slot else f"{text} (a retry of slot {first_slot})"
