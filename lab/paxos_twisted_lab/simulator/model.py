"""What the cluster should say, worked out a second time by the plainest possible code.

The commands are executed once, in the order in which somebody executed them first, by a state machine of the same kind
that nobody replicates: without engine, sessions, snapshots, and anything undone. Nothing is shared with
`statemachine/sessions.py`. Whether an application keeps its own rules is judged by those of the checker, which are
written down apart from it (`rules` in its folder): here by `search_order`, and in the tests of applications.
"""

from collections.abc import Iterable
from operator import itemgetter
from typing import Any

import msgspec

from paxos_twisted.common.types import Slot
from paxos_twisted.protocol.command import Command, Own, Series, UserChange
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import is_refusal
from paxos_twisted.statemachine.users import ALL, SPEAK_AS, covers, user_of


class ModelError(AssertionError):
    """A replica differs from what the order of the commands demands."""


class Model:
    """The commands in the order in which they were executed first, and what each was told."""

    def __init__(self, application: Application) -> None:
        """`application`: a new one, for nobody else."""
        self.application = application
        self.first: dict[tuple[int, int], tuple[Slot, Any]] = {}
        """(client, seq) -> where it changed the state, and what it was told: of a series, the encoded list."""
        self.rereads: dict[tuple[int, int], list[tuple[Slot, Any]]] = {}
        """(client, seq) of reads that were executed again -> where, and with which results."""
        self.reads: dict[tuple[int, int], list[tuple[Slot, Any]]] = {}
        """(client, seq) of reads that took no slot -> up to which one the replica had applied all, and the result."""
        self.old_reads: list[tuple[int, int, Slot]] = []
        """Of those that may be old: when they came, what they might lack (both in ms), and the same slot."""
        self.results: list[Any] = []
        """What the command of each place was told; None for a no-op."""
        self.refused_reasons: dict[tuple[int, int], str] = {}
        """Requests that the session table refused, at least once, and why."""
        self._read_types = application.read_types
        self._rights: list[tuple[str, ...]] = [(ALL,)]
        """Of each user who has ever been there, by number."""
        self._names: dict[str, int] = {}
        """Who is there now."""
        self._forbidden: set[tuple[int, int]] = set()

    def check(self, slot: Slot, command: Command[Any] | Series[Any] | Own | None, result: Any) -> None:
        """Compare a replica's `result` for `slot` with the model; the first replica there moves the model on.

        Raises:
            ModelError: XO or EQ is broken; the text says how.
        """
        results = self.results
        if slot < len(results):
            if results[slot] != result:
                raise ModelError(f"EQ: slot {slot} has different results on two nodes [{results[slot]!r}, {result!r}]")
            return
        assert slot == len(results)
        results.append(result)
        if not isinstance(command, Command | Series):
            if result is not None:
                raise ModelError(f"a no-op in slot {slot} had the result {result!r}")
            if isinstance(command, UserChange):
                self._change_users(command)
            return
        key = (command.client, command.seq)
        known = self.first.get(key)
        is_kept = isinstance(command, Series) or type(command.op) not in self._read_types
        ops = command.ops if isinstance(command, Series) else (command.op,)
        if is_refusal(result):
            self.refused_reasons[key] = result.reason
            if result.reason == "forbidden" and not (is_kept and key in self._forbidden):
                if self._may(command.client, ops) or (is_kept and known is not None):
                    raise ModelError(
                        f"XO: in slot {slot} something is forbidden to a user who has the right to it [{command!r}]"
                    )
                self._forbidden.add(key)
            return
        is_again = known is not None and not is_kept
        if known is not None and not is_again:
            if result != known[1]:
                raise ModelError(
                    f"XO: a request takes effect in slot {known[0]}, and again in slot {slot} "
                    f"[{key}: {known[1]!r}, {result!r}]"
                )
            return
        if (is_kept and key in self._forbidden) or not self._may(command.client, ops):
            raise ModelError(f"XO: in slot {slot} a user does what he has no right to [{command!r}: {result!r}]")
        execute = self._execute
        if isinstance(command, Series):  # all of it here, whatever the slots behind this one hold
            expected = msgspec.msgpack.encode([command.ops.brief(execute(op, command.client)) for op in command.ops])
        else:
            expected = execute(command.op, command.client)
        if result != expected:
            raise ModelError(f"XO: slot {slot} ({command!r}) gave {result!r}, and the log demands {expected!r}")
        if is_again:
            self.rereads.setdefault(key, []).append((slot, result))
        else:
            self.first[key] = (slot, result)

    def _change_users(self, change: UserChange) -> None:
        number = self._names.get(change.name)
        if change.kind == "set" and number is None:
            self._names[change.name] = number = len(self._rights)
            self._rights.append(())
        if change.kind == "set" and number is not None:
            self._rights[number] = (*change.rights, SPEAK_AS + change.name)
        elif change.kind == "remove" and number is not None:
            self._rights[number] = ()
            del self._names[change.name]

    def _execute(self, op: Any, client: int) -> Any:
        application = self.application
        result = application.apply(op, client)
        return result if self._has(client, application.needs_to_see(op)) else application.censored(op, result)

    def _may(self, client: int, ops: Iterable[Any]) -> bool:
        return self._has(client, [right for op in ops for right in self.application.needs(op)])

    def _has(self, client: int, needed: Iterable[str]) -> bool:
        number = user_of(client)
        if number and number not in self._names.values():
            return False
        return all(any(covers(right, need) for right in self._rights[number]) for need in needed)

    def check_read(self, slot: Slot, op: Any, client: int, result: Any) -> None:
        """Compare the result of a read after `slot`, if that is where the model stands, too.

        Raises:
            ModelError: it differs.
        """
        if slot == len(self.results) - 1 and not is_refusal(result):
            expected = self._execute(op, client)
            if result != expected or not self._may(client, (op,)):
                raise ModelError(
                    f"XO: a read after slot {slot} gives something else than the log [{op!r}: {result!r}, {expected!r}]"
                )

    def check_state(self, replica: Application) -> None:
        """EQ: a replica that has executed everything holds the same rows.

        Raises:
            ModelError: it does not.
        """
        for own, table in zip(self.application.tables(), replica.tables(), strict=True):
            wanted, held = dict(own.items()), dict(table.items())
            if held != wanted:
                raise ModelError(f"EQ: {own.name}: {sorted(held.items())} instead of {sorted(wanted.items())}")

    def effect(self, client: int, seq: int, result: Any) -> tuple[Slot, Any] | None:
        """Where a request had its effect, and its result: of a read that was executed several times, the first time
        that gave `result`."""
        if (client, seq) in self.reads:
            return min((one for one in self.reads[client, seq] if one[1] == result), key=itemgetter(0), default=None)
        first = self.first.get((client, seq))
        if first is None or first[1] == result:
            return first
        return next((again for again in self.rereads.get((client, seq), ()) if again[1] == result), first)
