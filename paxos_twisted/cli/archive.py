"""`paxosctl archive`: continuous log archiving. See `paxos_twisted.storage.archive` for the format."""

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

from paxos_twisted.admin.admin_client import AdminClient, NodeError, NodeRejectedError
from paxos_twisted.cli.backup_commands import choose_backup_source, describe_failures, discover_members, download_backup
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options, print_json
from paxos_twisted.cli.point_in_time import RecoveryWindow, exit_with_os_error, format_instant, verify_archive
from paxos_twisted.common.output_file import NamedPath
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.storage.archive import (
    BACKUP_SUFFIX,
    FILE_NAME_TIME_FORMAT,
    HTTP_GONE,
    LOG_SUFFIX,
    UNFINISHED_SUFFIX,
    ArchiveLogWriter,
    SegmentError,
    delete_log,
    list_archive_names,
    list_logs,
    open_latest_log,
)
from paxos_twisted.storage.backup import BackupError, BackupFormatError, BackupHeader, BackupReader
from paxos_twisted.storage.directory import DirectoryLock, make_directory
from paxos_twisted.storage.errors import StoreLockedError

POLL_INTERVAL_S: Final = 0.5

COMPACTED_GRACE_S: Final = 5.0
"""Time to keep retrying when only some nodes report that the requested commands were compacted.

The other nodes may still have them but be unavailable during an epoch transition.
"""

BACKUP_INTERVAL_S: Final = 86_400
"""Interval between base backups, which limits a restore to replaying one day of commands."""


@click.command()
@click.argument("directory", type=NamedPath(is_directory=True))
@click.option(
    "--retention",
    "retention_days",
    type=click.IntRange(min=1),
    metavar="DAYS",
    help="Delete files not needed to restore the last DAYS days. Default: keep all files.",
)
@click.option("--verify", is_flag=True, help="Verify the archive by replaying it, then exit.")
@pass_options
def archive(options: GlobalOptions, directory: Path, retention_days: int | None, verify: bool) -> None:
    """Continuously archive the log to DIRECTORY.

    Takes a base backup initially and once a day, and runs until interrupted. Use `paxosctl restore` for point-in-time
    recovery. The cluster stays available.

    After a restart, archiving resumes from the last archived slot. If the nodes have already compacted those commands,
    the gap is reported and a new base backup is taken.
    """
    if verify:
        try:
            for window in verify_archive(directory):
                _print_window(options, window)
        except OSError as error:
            exit_with_os_error(error, directory)
        return
    config = options.config()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # Shut down cleanly, as on Ctrl-C.
    try:
        make_directory(directory)
        lock = DirectoryLock(directory)
        try:
            Archiver(options, config, directory, retention_days).run()
        finally:
            lock.release()
    except StoreLockedError as error:
        fail(str(error))
    except OSError as error:
        exit_with_os_error(error, directory)


class Archiver:
    """Poller that copies a cluster's log and periodic base backups to a directory."""

    def __init__(self, options: GlobalOptions, config: Config, directory: Path, retention_days: int | None) -> None:
        self._options = options
        self._config = config
        self._apis = options.apis(config)  # Replaced once a node reports the current membership.
        self._directory = directory
        self._retention_days = retention_days
        self._log = open_latest_log(directory)
        self._source_node = NO_NODE  # Polled first.
        self._last_error = ""
        self._last_poll_s = self._last_success_s = time.monotonic()
        age_ms = 0 if self._log is None else max(_now_ms() - self._log.started_ms, 0)
        self._last_backup_s = time.monotonic() - age_ms / 1000

    def run(self) -> None:
        """Archive until interrupted."""
        for name in list_archive_names(self._directory):
            partial_backup = self._directory / f"{name}{BACKUP_SUFFIX}{UNFINISHED_SUFFIX}"
            if partial_backup.exists():  # Clean up after an interrupted backup.
                self._remove_orphaned_log(self._directory / f"{name}{BACKUP_SUFFIX}")
                partial_backup.unlink()
                self._report(f"deleted {partial_backup.name}, an interrupted backup", deleted=[str(partial_backup)])
        if self._log is None and (logs := list_logs(self._directory)):
            self._report(
                f"the end of {logs[-1].name} is corrupt or missing; taking a new backup", corrupt=str(logs[-1])
            )
        try:
            while True:
                if (log := self._log) is not None and not log.is_intact():
                    # Nobody could restore the commands that were appended to it.
                    text = f"{log.path.name} or its backup was deleted or changed; taking a new backup"
                    self._report(text, corrupt=str(log.path))
                    self._log = log = None
                if log is None or not self._poll_log(log):
                    self._take_backup()
                elif time.monotonic() - self._last_backup_s >= BACKUP_INTERVAL_S:
                    # Prefer the current source, because other nodes may have a different log.
                    self._take_backup(self._apis.get(self._source_node))
                time.sleep(POLL_INTERVAL_S)
        finally:
            if self._log is not None:
                self._log.close()

    def _poll_log(self, log: ArchiveLogWriter) -> bool:
        """Append new commands to `log`. Return False if the nodes have already compacted them."""
        self._last_poll_s = time.monotonic()
        previous_log_id = log.log_id
        compacted_count = 0
        errors: dict[NodeId, NodeError] = {}
        for api in self._candidate_sources():
            try:
                while not self._fetch_segment(log, api):
                    pass
            except (NodeError, SegmentError) as error:
                compacted_count += isinstance(error, NodeRejectedError) and error.code == HTTP_GONE
                errors[api.node] = error if isinstance(error, NodeError) else NodeError(str(error))
            else:
                self._source_node = api.node
                self._last_success_s = self._last_poll_s
                self._report_error("")
                if log.log_id != previous_log_id:
                    self._refresh_members()
                return True
        if compacted_count == len(self._apis) or (
            compacted_count and self._last_poll_s - self._last_success_s >= COMPACTED_GRACE_S
        ):
            return False
        self._report_error(describe_failures(dict(sorted(errors.items()))))
        return True

    def _fetch_segment(self, log: ArchiveLogWriter, api: AdminClient) -> bool:
        """Fetch and append the next log segment, and return whether the archive has caught up."""
        with api.post_streaming("archive", {"log": log.log_id, "slot": log.slot}) as response:
            encoded = response.read()
        return log.add(_now_ms(), encoded)

    def _refresh_members(self) -> dict[NodeId, AdminClient]:
        self._apis = discover_members(self._options, self._config, self._apis)
        return self._apis

    def _candidate_sources(self) -> Iterator[AdminClient]:
        """Yield all nodes, starting with the most recent source."""
        yield from sorted(self._apis.values(), key=lambda api: api.node != self._source_node)

    def _take_backup(self, api: AdminClient | None = None) -> None:
        """Take a base backup while polling for later commands, which nodes retain for only a few seconds.

        Without `api`, the best source among the current members is chosen.
        """
        old_log = self._log
        try:
            api = api or choose_backup_source(self._refresh_members())
        except NodeError as error:
            self._report_error(str(error))
            return
        self._source_node = api.node
        file = self._directory / f"{self._next_name()}{BACKUP_SUFFIX}"
        if file.exists():
            return
        new_logs: list[ArchiveLogWriter] = []

        def on_progress(header: BackupHeader) -> None:
            if not new_logs:
                self._check_same_cluster(header)
                if old_log is not None:
                    self._poll_log(old_log)
                new_logs.append(ArchiveLogWriter(file.with_suffix(LOG_SUFFIX), header.log_id, header.slot))
                self._poll_log(new_logs[0])
            elif time.monotonic() - self._last_poll_s >= POLL_INTERVAL_S:
                self._poll_log(new_logs[0])

        try:
            header = download_backup(api, file, on_progress=on_progress).header
        except (NodeError, BackupError) as error:
            self._report_error(f"node {api.node}: {error}")
            return
        finally:
            self._remove_orphaned_log(file)
        (self._log,) = new_logs
        self._last_backup_s = time.monotonic()
        if old_log is not None:
            old_log.close()
        if old_log is not None and (old_log.log_id != header.log_id or old_log.slot < header.slot):
            gap_end = (
                f" through slot {header.slot}" if old_log.slot < header.slot else f"; resuming after slot {header.slot}"
            )
            self._report(
                f"gap in the archive from {format_instant(old_log.last_received_ms)} to "
                f"{format_instant(self._log.started_ms)}: commands are "
                f"missing after slot {old_log.slot}{gap_end}",
                missing=[old_log.last_received_ms, self._log.started_ms],
            )
        self._report(
            f"{file.name}: base backup at slot {header.slot}; archiving commands", backup=str(file), slot=header.slot
        )
        # Use the earlier of two clocks, so that one wrong clock cannot cause deletions.
        self._prune(min(_now_ms(), header.wall_time_ms))

    def _check_same_cluster(self, header: BackupHeader) -> None:
        """Exit if the archive belongs to another cluster, whose backups would be shadowed and pruned."""
        for path in list_logs(self._directory)[-1:]:
            # Skip the check if the backup is corrupt.
            with suppress(BackupError), gzip.open(path.with_suffix(BACKUP_SUFFIX)) as source:
                try:
                    previous = BackupReader(source).header
                except BackupFormatError:  # Such a backup is not corrupt, and another version can still restore it.
                    fail(f"{self._directory} is an archive in an unsupported format; use a new directory")
                if header.incarnation != previous.incarnation:
                    fail(
                        f"{self._directory} is the archive of another cluster (a restore or forced recovery creates a "
                        "new cluster); use a new directory"
                    )

    @staticmethod
    def _remove_orphaned_log(backup: Path) -> None:
        """Delete the log file that belongs to `backup` unless the backup completed."""
        if not backup.exists():
            delete_log(backup.with_suffix(LOG_SUFFIX))

    def _next_name(self) -> str:
        """Return a timestamp name that sorts after all existing names, even if the clock moved backward."""
        timestamp_s = _now_ms() // 1000
        for name in list_archive_names(self._directory)[-1:]:
            timestamp_s = max(timestamp_s, calendar.timegm(time.strptime(name, FILE_NAME_TIME_FORMAT)) + 1)
        return time.strftime(FILE_NAME_TIME_FORMAT, time.gmtime(timestamp_s))

    def _prune(self, now_ms: int) -> None:
        """Delete expired files, keeping the latest backup before the cutoff."""
        if self._retention_days is None:
            return
        cutoff = time.strftime(FILE_NAME_TIME_FORMAT, time.gmtime(now_ms / 1000 - self._retention_days * 86_400))
        oldest_retained = max((path.stem for path in list_logs(self._directory) if path.stem <= cutoff), default="")
        for name in list_archive_names(self._directory):
            log = self._directory / f"{name}{LOG_SUFFIX}"
            if name < oldest_retained and log.exists():  # A backup without a log may not be part of the archive.
                backup = log.with_suffix(BACKUP_SUFFIX)
                backup.unlink(missing_ok=True)
                delete_log(log)
                text = f"deleted {backup.name} and its log, which --retention {self._retention_days} no longer needs"
                self._report(text, deleted=[str(backup), str(log)])

    def _report_error(self, error_message: str) -> None:
        """Report a change of error state. An empty message means that archiving has resumed."""
        if error_message != self._last_error:
            self._last_error = error_message
            if error_message:
                self._report(f"waiting: {error_message}", waiting=error_message)
            else:
                self._report("resumed", waiting="")

    def _report(self, text: str, **fields: Any) -> None:
        if self._options.is_json:
            print_json(fields)
        else:
            click.echo(f"{format_instant(_now_ms())}  {text}")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _print_window(options: GlobalOptions, window: RecoveryWindow) -> None:
    if options.is_json:
        print_json(window._asdict())
        return
    click.echo(
        f"{format_instant(window.start_ms)} to {format_instant(window.end_ms)}: recoverable from slot "
        f"{window.first_slot} to {window.last_slot}"
    )
    if not window.is_contiguous:
        click.echo("gap in the archive")
