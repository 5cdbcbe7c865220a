"""The state that a backup or an archive holds: after all of it, or at an earlier moment or slot.

An archive gives the newest backup before that, and then applies the commands behind it, as a node does.
"""

import contextlib
import gzip
import time
import zlib
from collections import deque
from collections.abc import Iterator
from datetime import datetime
from itertools import zip_longest
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import click
from msgspec.structs import replace

from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted.cli.command_line import fail
from paxos_twisted.common.format_version import problem_of
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.replicated_state import (
    ReplicatedState,
    SnapshotError,
    UnsupportedCommandError,
    digest_of,
    pieces_of,
    replay,
)
from paxos_twisted.storage.archive import BACKUP, Read, flaws_in, logs_in, passages
from paxos_twisted.storage.backup import Backup, BackupError, Head


class Point(NamedTuple):
    """A point in the life of a cluster: a slot, or a moment."""

    slot: Slot | None
    date_ms: int = 0
    """Since 1970."""
    epoch: int = 0
    """The slot is in this epoch, or a later one. (Replicas of EPaxos do not count alike until an epoch ends: then the
    numbers may jump.)"""


class PointType(click.ParamType[Point]):
    """A slot, or a moment in local time."""

    name = "point"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Point:
        """Read it."""
        if isinstance(value, Point):
            return value
        if value.isdecimal():
            return Point(Slot(int(value)))
        try:
            return Point(None, int(datetime.fromisoformat(value).timestamp() * 1000))
        except (ValueError, OverflowError):
            self.fail(f'{value!r} is neither a slot nor a moment such as "2026-12-22 14:03:05"', param, ctx)


class Found(NamedTuple):
    """A state, as a backup would have it."""

    head: Head
    slot: Slot
    pieces: list[bytes]
    digest: str


def date(date_ms: int) -> str:
    """For people."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(date_ms / 1000))


@contextlib.contextmanager
def opened(file: Path) -> Iterator[Backup]:
    """A backup, to be read to its end. If it cannot be read, the program ends."""
    try:
        with gzip.open(file) as source:
            yield Backup(source)
            with contextlib.suppress(EOFError, gzip.BadGzipFile, zlib.error):
                if not source.read(1):  # only now gzip looks at its own checksum
                    return
            raise BackupError("its end is damaged")
    except BackupError as error:
        fail(f"{file}: {error}")
    except OSError as error:
        disk_failed(error, file)


def disk_failed(error: OSError, file: Path) -> NoReturn:
    """End the program."""
    fail(f"{error.filename or file}: {error.strerror}")


def read_backup(file: Path) -> Found:
    """All of a backup."""
    with opened(file) as backup:
        pieces = list(backup)
    return Found(backup.head, backup.head.slot, pieces, backup.digest)


def _usable_logs(folder: Path) -> list[tuple[Path, Read]]:
    """Each with its first passage. If there is none, the program ends."""
    logs = [(path, first) for path in logs_in(folder) if (first := next(passages(path), None)) is not None]
    if not logs:
        _check_files(folder)
        fail(f"{folder} is no archive: `paxosctl archive` makes one")
    return logs


def _check_files(folder: Path) -> None:
    if flaws := "; ".join(flaws_in(folder)):
        fail(f"{flaws}. Put a copy there, or move the files of that date away: a .backup can be restored by itself")


def read_archive(folder: Path, until: Point | None) -> Found:
    """What an archive has until then."""
    logs = _usable_logs(folder)
    begun = [path for path, first in logs if until is None or _is_before(first, until)]
    if not begun:
        fail(f"{folder} begins later: {date(logs[0][1].date_ms)}, after slot {logs[0][1].passage.slot}")
    path = begun[-1]
    if until is not None and (slot := until.slot) is not None:  # a later log may count from an earlier slot on
        path = next((one for one in begun[::-1] if any(read.passage.end[1] >= slot for read in passages(one))), path)
        for before in begun[: begun.index(path)][-1:]:
            log, last = deque(passages(before), maxlen=1)[0].passage.end
            if last >= slot > dict(logs)[path].passage.slot and log != dict(logs)[path].passage.log:
                other = f"{before.name} has another slot {slot}, as after a rescue. To get that, give --until a date"
                click.echo(f"slot {slot} is taken from {path.name}; {other}", err=True)
    again = Replay(read_backup(path.with_suffix(BACKUP)))
    is_there = again.go_on(path, until)
    if until is None:  # else the point was reached, or that is told
        for flaw in flaws_in(folder, path.stem):
            click.echo(f"{flaw}: what came after slot {again.state.applied} is left out", err=True)
    if not is_there and path == logs[-1][0]:
        fail(
            f"{folder} ends at {date(again.date_ms)}, after slot {again.state.applied}. For the newest state, leave "
            "out --until. (While clients ask nothing, a running archive notes the time once a minute.)"
        )
    if not is_there:
        fail(
            f"{folder} has nothing between {date(again.date_ms)}, after slot {again.state.applied}, and the next "
            "backup; it can restore what is before or after that"
        )
    return again.found()


def _is_before(first: Read, until: Point) -> bool:
    return first.date_ms <= until.date_ms if until.slot is None else first.passage.slot <= until.slot


def _application(name: str) -> App:
    """One of ours; or one's own, which the configuration of the running command brings."""
    if name not in APPLICATIONS:
        with contextlib.suppress(click.UsageError):  # there is none
            click.get_current_context().obj.config()
    if name not in APPLICATIONS:
        fail(f"the application {name} is not known here: give --config FILE of a cluster that runs it")
    return APPLICATIONS[name]


class Replay:
    """A state to which archived commands are applied."""

    def __init__(self, backup: Found) -> None:
        self.date_ms = backup.head.date_ms
        """Until then it is known that there was nothing more."""
        self._head = head = backup.head
        application = _application(head.application).state_machine()
        application.format = head.format
        self.state = ReplicatedState(
            application, head.session_expiry, is_ordered=ENGINES[head.engine].is_ordered, state_mib=head.state_mib
        )
        self.state.epoch = head.epoch
        self.state.is_awaited = lambda client: False  # nobody: reads are not executed
        try:
            self.state.install(backup.slot, backup.pieces, backup.digest)
        except SnapshotError as error:
            fail(str(error))

    def go_on(self, path: Path, until: Point | None) -> bool:
        """Apply the commands of a log, and say whether it goes so far."""
        for read in passages(path):
            for decided_ms, run in read.passage.runs:
                date_ms = read.date_of(decided_ms)
                if until is not None and (date_ms > until.date_ms if until.slot is None else self._has(until)):
                    return True
                self._apply(run, until.slot if until is not None and self.state.epoch >= until.epoch else None)
                self.date_ms = date_ms
            if read.passage.is_all:
                self.date_ms = read.date_ms
        if until is None:
            return True
        return self.date_ms >= until.date_ms if until.slot is None else self._has(until)

    def _has(self, until: Point) -> bool:
        return until.slot is not None and self.state.applied >= until.slot and self.state.epoch >= until.epoch

    def _apply(self, run: DecidedRun, last: Slot | None) -> None:
        state = self.state
        try:
            replay(state, run.slot, run.count, run.body, last)
        except UnsupportedCommandError as error:
            fail(str(error))
        if state.seal is not None:  # as each node goes on when the members have changed
            if problem := problem_of(state.seal.format):
                fail(f"from slot {state.applied} on the archive {problem}")
            state.pass_seal(state.seal)
            state.begin(state.epoch + 1)
            self._head = replace(self._head, epoch=state.epoch, format=state.application.format)

    def found(self) -> Found:
        """The state as it is now."""
        pieces = list(pieces_of(self.state))
        return Found(self._head, self.state.applied, pieces, digest_of(self.state.applied, pieces))


class Stretch(NamedTuple):
    """A part of an archive, from a backup on: each slot and each moment in it can be restored."""

    backup: Path
    first: Slot
    last: Slot
    begin_ms: int
    end_ms: int
    is_followed: bool
    """By the next one, or it is the last: nothing is missing in between."""


def check_archive(folder: Path) -> Iterator[Stretch]:
    """Apply everything in an archive, and compare each backup with the state to which the commands before it lead. The
    program ends at the first state that is wrong; or, if a file is damaged or lost, when all that is left was told."""
    logs = _usable_logs(folder)
    backup = read_backup(logs[0][0].with_suffix(BACKUP))
    for (path, begin), following in zip_longest(logs, [path for path, _ in logs[1:]]):
        again, first, until, digest = Replay(backup), backup.slot, None, ""
        if following is not None:
            names = {backup.head.log, *(read.passage.end[0] for read in passages(path))}
            backup = read_backup(following.with_suffix(BACKUP))
            if backup.head.log in names:
                until, digest = Point(backup.slot, epoch=backup.head.epoch), backup.digest
        is_there = again.go_on(path, until)
        if is_there and until is not None and again.found().digest != digest:
            fail(f"the commands in {path} do not lead to the next backup")
        yield Stretch(
            path.with_suffix(BACKUP),
            first,
            again.state.applied,
            begin.date_ms,
            again.date_ms,
            is_followed=following is None or (until is not None and is_there),
        )
    _check_files(folder)
