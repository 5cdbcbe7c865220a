"""paxosctl archive: every command of a running cluster, in a folder. See `paxos_twisted.storage.archive`."""

import calendar
import gzip
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeRefused
from paxos_twisted.cli.backup_commands import fetch, least_busy, present_members
from paxos_twisted.cli.command_line import Settings, fail, print_json, with_settings
from paxos_twisted.cli.point_in_time import Stretch, check_archive, date, disk_failed
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.storage.archive import (
    BACKUP,
    GONE,
    LOG,
    NAME,
    UNFINISHED,
    LogFile,
    PassageError,
    logs_in,
    names_in,
    newest_log,
)
from paxos_twisted.storage.backup import Backup, BackupError, Head
from paxos_twisted.storage.directory import Lock
from paxos_twisted.storage.errors import StoreLocked

POLL_S: Final = 0.5
"""Nodes are asked so often for what is new."""

PATIENCE_S: Final = 5.0
"""If only some nodes say that commands are gone, the others may still have them: they may be on their way into the next
epoch."""

BACKUP_S: Final = 86_400
"""A new backup is made each day, so that a restore has the commands of a day to repeat at most."""


@click.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.option("--keep", type=click.IntRange(min=1), metavar="DAYS", help="Delete what is older. Default: nothing.")
@click.option("--verify", is_flag=True, help="Only check what is in FOLDER: apply all of it again.")
@with_settings
def archive(settings: Settings, folder: Path, keep: int | None, verify: bool) -> None:
    """Write every command of a cluster to FOLDER, until ctrl-C.

    It begins with a backup, and makes a new one each day. `paxosctl restore` makes a new cluster of it, as it was at
    any moment. Clients notice nothing.

    When it is started again it goes on where it was. If a node does not have the commands in between any more, it says
    what is missing, and makes a new backup.
    """
    if verify:
        for stretch in check_archive(folder):
            _show(settings, stretch)
        return
    config = settings.config()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # in order, as by ctrl-C
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock = Lock(folder)
        try:
            Archive(settings, config, folder, keep).run()
        finally:
            lock.release()
    except StoreLocked as error:
        fail(str(error))
    except OSError as error:
        disk_failed(error, folder)


class Archive:
    """Follows a cluster."""

    def __init__(self, settings: Settings, config: Config, folder: Path, keep: int | None) -> None:
        self._settings = settings
        self._config = config
        self._apis = settings.apis(config)  # of the members, once one has said who they are
        self._folder = folder
        self._keep = keep
        self._log = newest_log(folder)
        self._node = NO_NODE  # that is asked first
        self._trouble = ""
        self._polled = self._followed = time.monotonic()
        age_ms = 0 if self._log is None else max(_now_ms() - self._log.begun_ms, 0)
        self._backed_up = time.monotonic() - age_ms / 1000

    def run(self) -> None:
        """Until ctrl-C."""
        for name in names_in(self._folder):
            if (self._folder / f"{name}{BACKUP}{UNFINISHED}").exists():  # a backup was broken off
                self._drop_log(self._folder / f"{name}{BACKUP}")
                (self._folder / f"{name}{BACKUP}{UNFINISHED}").unlink()
        if self._log is None and (logs := logs_in(self._folder)):
            self._say(f"the end of {logs[-1].name} is damaged: a new backup follows", damaged=str(logs[-1]))
        try:
            while True:
                log = self._log
                if log is None or not self._follow(log):
                    self._begin(least_busy(self._look()))
                elif time.monotonic() - self._backed_up >= BACKUP_S:  # others may have another log
                    self._begin(self._apis.get(self._node) or least_busy(self._apis))
                time.sleep(POLL_S)
        finally:
            if self._log is not None:
                self._log.close()

    def _follow(self, log: LogFile) -> bool:
        """Write down what is new. False: the nodes do not have it any more."""
        self._polled = time.monotonic()
        name, gone, trouble = log.log, 0, ""
        for api in self._choice():
            try:
                while not self._take(log, api):
                    pass
            except NodeRefused as error:
                gone += error.code == GONE
                trouble = str(error)
            except (NodeError, PassageError) as error:
                trouble = f"node {api.node}: {error}"
            else:
                self._node, self._followed = api.node, self._polled
                self._complain("")
                if log.log != name:
                    self._look()
                return True
        if gone == len(self._apis) or (gone and self._polled - self._followed >= PATIENCE_S):
            return False
        self._complain(trouble)
        return True

    def _take(self, log: LogFile, api: NodeApi) -> bool:
        """Write down the next passage, and say whether there is nothing more."""
        with api.long_order("archive", {"log": log.log, "slot": log.slot}) as answer:
            sealed = answer.read()
        return log.add(_now_ms(), sealed)

    def _look(self) -> dict[NodeId, NodeApi]:
        """See who the members are now."""
        self._apis = present_members(self._settings, self._config, self._apis)
        return self._apis

    def _choice(self) -> Iterator[NodeApi]:
        """All nodes, first the one that was asked last."""
        yield from sorted(self._apis.values(), key=lambda api: api.node != self._node)

    def _begin(self, api: NodeApi | None) -> None:
        """Make a backup, and meanwhile follow what comes behind it: nodes keep that for some seconds only."""
        old = self._log
        if api is None:
            self._complain("no node answers")
            return
        self._node = api.node
        file = self._folder / f"{self._next_name()}{BACKUP}"
        if file.exists():
            return
        new: list[LogFile] = []

        def meanwhile(head: Head) -> None:
            if not new:
                self._refuse_another_cluster(head)
                if old is not None:
                    self._follow(old)
                new.append(LogFile(file.with_suffix(LOG), head.log, head.slot))
                self._follow(new[0])
            elif time.monotonic() - self._polled >= POLL_S:
                self._follow(new[0])

        try:
            head = fetch(api, file, meanwhile=meanwhile).head
        except (NodeError, BackupError) as error:
            self._complain(f"node {api.node}: {error}")
            return
        finally:
            self._drop_log(file)
        (self._log,) = new
        self._backed_up = time.monotonic()
        if old is not None:
            old.close()
        if old is not None and (old.log != head.log or old.slot < head.slot):
            end = f", and up to slot {head.slot}" if old.slot < head.slot else f"; it goes on after slot {head.slot}"
            self._say(
                f"what was asked from {date(old.seen_ms)} to {date(self._log.begun_ms)} is missing: after slot "
                f"{old.slot}{end}",
                missing=[old.seen_ms, self._log.begun_ms],
            )
        self._say(f"{file.name}: the state after slot {head.slot}; commands follow", backup=str(file), slot=head.slot)
        self._forget(min(_now_ms(), head.date_ms))  # one wrong clock deletes nothing

    def _refuse_another_cluster(self, head: Head) -> None:
        """Its backups would hide the older ones, and let them be deleted. Not every other cluster can be told: after a
        gap, a later epoch or another process of EPaxos looks the same."""
        for path in logs_in(self._folder)[-1:]:
            with suppress(BackupError), gzip.open(path.with_suffix(BACKUP)) as source:  # a damaged one says nothing
                old = Backup(source).head
                if (
                    (head.cluster, head.engine, head.application) != (old.cluster, old.engine, old.application)
                    or head.epoch < old.epoch
                    or (head.epoch == old.epoch and head.log != old.log and ENGINES[head.engine].is_ordered)
                ):
                    fail(f"{self._folder} is the archive of another cluster (a restored one is new): name a new folder")

    @staticmethod
    def _drop_log(backup: Path) -> None:
        """Delete the log of a backup that was begun, unless the backup has become whole."""
        if not backup.exists():
            backup.with_suffix(LOG).unlink(missing_ok=True)

    def _next_name(self) -> str:
        """The date; but behind all names that are there, whatever the clock says: the last one is restored."""
        date_s = _now_ms() // 1000
        for name in names_in(self._folder)[-1:]:
            date_s = max(date_s, calendar.timegm(time.strptime(name, NAME)) + 1)
        return time.strftime(NAME, time.gmtime(date_s))

    def _forget(self, now_ms: int) -> None:
        """Delete what is too old, but never the newest backup before that time."""
        if self._keep is None:
            return
        oldest = time.strftime(NAME, time.gmtime(now_ms / 1000 - self._keep * 86_400))
        kept = max((path.stem for path in logs_in(self._folder) if path.stem <= oldest), default="")
        for name in names_in(self._folder):
            log = self._folder / f"{name}{LOG}"
            if name < kept and log.exists():  # a backup without a log may be somebody else's
                log.with_suffix(BACKUP).unlink(missing_ok=True)
                log.unlink()

    def _complain(self, trouble: str) -> None:
        """Say what is wrong, once."""
        if trouble != self._trouble:
            self._trouble = trouble
            if trouble:
                self._say(f"waits: {trouble}", waits=trouble)
            else:
                self._say("goes on", waits="")

    def _say(self, text: str, **facts: Any) -> None:
        if self._settings.is_json:
            print_json(facts)
        else:
            click.echo(f"{date(_now_ms())}  {text}")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _show(settings: Settings, stretch: Stretch) -> None:
    if settings.is_json:
        print_json(stretch._asdict())
        return
    click.echo(
        f"{date(stretch.begin_ms)} to {date(stretch.end_ms)}: all is here, from slot {stretch.first} to {stretch.last}"
    )
    if not stretch.is_followed:
        click.echo("then something is missing")
