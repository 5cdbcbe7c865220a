"""The service that owns a node's data directory."""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

import ctypes
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock, TimeoutError
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.server.lifecycle import Lifecycle, NodeState
from paxos_twisted.server.readiness import describe_lost_files
from paxos_twisted.storage.directory import DirectoryLock, enter_epoch, is_disk_full_error, read_format_and_metadata
from paxos_twisted.storage.errors import FilesLostError, describe_error
from paxos_twisted.storage.member_cache import (
    MemberJoinTimes,
    load_initial_members,
    load_last_known_members,
    save_initial_members,
    save_last_known_members,
)
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.sqlite_store import SqliteStore, StoreCallbacks
from paxos_twisted.transport.interfaces import IReactor

STORE_CLOSE_TIMEOUT_S: Final = 5.0
"""Maximum time to wait for the store to close, so that a hung disk cannot keep the process alive."""

DISK_FULL_RETRY_S: Final = 1.0
"""Time between attempts to write a new log to a full disk."""

log = Logger()


def run_in_thread(reactor: Any, function: Callable[[], Any]) -> Deferred[Any]:
    """Run a blocking function in the reactor's thread pool, and return a Deferred of its result."""
    return deferToThreadPool(reactor, reactor.getThreadPool(), function)


class StorageService(Service):
    """Service that opens, replaces and closes the store, and forwards its callbacks to the driver.

    Construction reads the directory's metadata and caches, so it must not happen in a running reactor's thread.
    """

    name = "storage"

    def __init__(
        self, config: Config, node: NodeId, reactor: IReactor, lifecycle: Lifecycle, inputs: FailStopDriver
    ) -> None:
        self._path = path = config.node(node).data_dir
        self.format_at_startup, metadata = read_format_and_metadata(path)
        self.members_at_startup = config.resolve_members(metadata, load_initial_members(path))
        self.last_known_at_startup = load_last_known_members(path)
        self.findings: list[str] = []
        """Problems that the store reported when the current epoch's log was recovered."""
        self._join_times = MemberJoinTimes(path)
        # The file may describe a membership change that has not been decided yet.
        self._settings = config.with_members(node, self.members_at_startup).shared
        self._node = node
        self._reactor = reactor
        self._lifecycle = lifecycle
        self._inputs = inputs
        self._lock = DeferredLock()  # Held while the store is being opened, replaced or closed.
        self._is_open = False
        self._closed: Deferred[None] = Deferred()
        self._awaited_write: tuple[int, Deferred[int]] | None = None
        # These callbacks handle their own errors, or must run even while inputs are stopped.
        self._unguarded_callbacks = (self._on_durable, self._on_failed, self._on_closed)
        self.store = self._make_store()

    async def recover(self) -> RecoveryResult | None:
        """Open the store and return its contents, or None if the node has failed or is shutting down."""
        shared = self._settings
        log.info(
            "starting node {node} of cluster {cluster}: engine {engine}, application {app}, data in {path}",
            node=self._node, cluster=shared.cluster, engine=shared.engine, app=shared.application, path=self._path,
        )  # fmt: skip
        async with self._lock:
            recovered = await self._open()
        if recovered is not None and not recovered.metadata.members:
            run_in_thread(self._reactor, partial(save_initial_members, self._path, self.members_at_startup))
        return recovered

    async def replace_log(
        self, storage_id: str, metadata: NodeMetadata, initial_state: InitialState, on_written: Callable[[], None]
    ) -> RecoveryResult | None:
        """Replace the log with that of a new epoch, waiting for space if necessary, and return it like `recover`.

        `on_written` is called when the new log is durable, before its snapshot is read into memory.
        """

        def write_log(last_seq: int) -> None:
            with DirectoryLock(self._path):
                enter_epoch(
                    self._path, self._settings.cluster, self._node, storage_id, metadata, initial_state, last_seq
                )

        async with self._lock:
            await self._close()
            has_warned = False
            while not self._lifecycle.is_terminating:
                try:
                    await run_in_thread(self._reactor, partial(write_log, self.store.durable_seq))
                except (OSError, sqlite3.Error) as error:
                    if not is_disk_full_error(error):
                        self._lifecycle.fail(f"disk failure: {describe_error(error)}")
                        break
                else:
                    on_written()
                    self.store = self._make_store()
                    return await self._open()
                if not has_warned:
                    has_warned = True
                    log.warn(
                        "disk is full; the epoch transition needs space for two copies of the state (the old and the "
                        "new log), or three if the node has downloaded a peer's snapshot into a temporary file"
                    )
                await deferLater(self._reactor, DISK_FULL_RETRY_S)
        return None

    def flush_through(self, write_no: int) -> Deferred[int]:
        """Start the queued writes, and fire with the durable write number once it has reached `write_no`."""
        self._awaited_write = write_no, Deferred()
        self.store.flush()
        return self._awaited_write[1]

    def save_last_known(self, last_known: NodeMetadata) -> None:
        """Cache the latest membership that this removed node has learned of."""
        run_in_thread(self._reactor, partial(save_last_known_members, self._path, last_known))

    def record_join_times(self, metadata: NodeMetadata) -> dict[str, int]:
        """Persist the join time of any new member, and return all join times in Unix milliseconds by node ID."""
        members = metadata.initial_members
        if self._join_times.update(storage_id for _, storage_id in members):
            run_in_thread(self._reactor, self._join_times.save)
        return {str(node): self._join_times.join_times_ms[storage_id] for node, storage_id in members}

    def stopService(self) -> Deferred[None]:
        """Close the store, after any recovery or replacement in progress."""
        super().stopService()
        return self._lock.run(self._close)

    def _make_store(self) -> SqliteStore:
        return SqliteStore(
            self._path,
            self._settings.cluster,
            self._node,
            immutable_settings=self._settings.immutable_settings,
            repairs_damage=ENGINES[self._settings.engine].repairs_damage,
            callbacks=StoreCallbacks(
                call_from_thread=self._call_from_thread,
                on_durable=self._on_durable,
                on_full=self._on_full,
                on_failed=self._on_failed,
            ),
        )

    async def _open(self) -> RecoveryResult | None:
        finished: Deferred[None] = Deferred()
        future = self.store.start()
        future.add_done_callback(lambda _: self._reactor.callFromThread(finished.callback, None))
        await finished
        error = future.exception()
        self._is_open = error is None
        if self._lifecycle.is_terminating:
            return None
        if error is not None:
            self._lifecycle.fail(f"cannot open storage: {describe_error(error)}")
            return None
        recovered = future.result()
        self.findings = list(recovered.findings)
        for finding in self.findings:
            log.warn("log recovery: {finding}", finding=finding)
        return recovered

    async def _close(self) -> None:
        if not self._is_open or (self.store.is_failed and not self._lifecycle.files_lost):
            return
        self._is_open = False
        closed = self._closed = Deferred()
        self.store.close(self._on_closed)
        closed.addTimeout(STORE_CLOSE_TIMEOUT_S, self._reactor)
        try:
            await closed
        except TimeoutError:
            log.error("store did not close within {seconds:g} s", seconds=STORE_CLOSE_TIMEOUT_S)

    def _on_closed(self) -> None:
        self._closed.callback(None)

    def _call_from_thread(self, function: Callable[..., object], *arguments: Any) -> None:
        """Forward a store callback to the reactor thread, under the fail-stop guard if it may reach the driver."""
        if function in self._unguarded_callbacks:
            self._reactor.callFromThread(function, *arguments)
        else:
            self._reactor.callFromThread(self._inputs.call, function, *arguments)

    def _on_durable(self, write_no: int) -> None:
        self._inputs.on_persisted(write_no)
        if self._awaited_write is not None and write_no >= self._awaited_write[0]:
            (_, waiter), self._awaited_write = self._awaited_write, None
            waiter.callback(write_no)

    def _on_failed(self, error: BaseException) -> None:
        # A program that embeds the node outlives it. Leak the store, so that neither garbage collection nor the
        # interpreter's shutdown closes the database, which would write to it again.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self.store))
        if isinstance(error, FilesLostError):
            log.critical("{reason}", reason=describe_lost_files(str(error)))
            self._lifecycle.strand(str(error))
            return
        # An operator who reads "disk failure" replaces the disk, which does not cure a failed allocation.
        summary = "cannot write to storage" if isinstance(error, MemoryError) else "disk failure"
        self._lifecycle.fail(f"{summary}: {describe_error(error)}")

    def _on_full(self, is_full: bool) -> None:
        log.warn("disk is {status}", status="full" if is_full else "no longer full")
        if self._lifecycle.state is NodeState.SERVING:  # A later driver reads the state when it starts.
            self._inputs.on_disk(DiskState.FULL if is_full else DiskState.GOOD)
