"""The service that dedicates a twistd process to a node."""
# mypy: disallow-untyped-calls=False
# twisted.application is unannotated.

import faulthandler
import os
import sqlite3
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.application.service import MultiService
from twisted.logger import Logger

from paxos_twisted.common.nonblocking_output import flush_all_writers
from paxos_twisted.common.process import EXIT_FAILED, EXIT_USAGE, exit_with_failure, raise_fd_limit
from paxos_twisted.common.types import NodeId
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.server.daemon import signals
from paxos_twisted.server.daemon.log_output import LogFile
from paxos_twisted.server.daemon.startup_report import StartupReport
from paxos_twisted.server.net.connection_limits import DESIRED_FD_LIMIT
from paxos_twisted.server.service import NodeService
from paxos_twisted.statemachine.applications.imports import MissingImportError
from paxos_twisted.storage.errors import StoreError, describe_error

log = Logger()


class NodeProcess(MultiService):
    """The parent of a node's service tree, which owns the signals and the exit status of the process.

    It creates the node only when it is started. twistd has then applied `--uid` and `--umask`, so the data directory
    belongs to the account that will use it.

    Args:
        reactor: The global reactor.
        node_id: The ID of the node.
        make_node: Creates the node.
        log_file: The file that SIGUSR1 rotates, if there is one.
        pid_file: The PID file that twistd writes, if there is one.
        report: The way to the command that waits for this daemon, or None in the foreground.
    """

    def __init__(
        self,
        reactor: Any,
        node_id: NodeId,
        make_node: Callable[[], NodeService],
        log_file: LogFile | None,
        pid_file: Path | None,
        report: StartupReport | None,
    ) -> None:
        super().__init__()
        self._reactor = reactor
        self._node_id = node_id
        self._make_node = make_node
        self._log_file = log_file
        self._pid_file = pid_file
        self._report = report

    def startService(self) -> None:
        """Prepare the process, and create and start the node. If that fails, the process exits."""
        super().startService()
        faulthandler.enable(2)  # Show where a hung node is when the watchdog sends SIGABRT.
        signals.install_handlers(self._reactor, self._log_file)
        # twistd exits by signal, which skips atexit hooks.
        self._reactor.addSystemEventTrigger("after", "shutdown", flush_all_writers)
        raise_fd_limit(DESIRED_FD_LIMIT)
        try:
            _check_installation_is_readable()
            node = self._make_node()
        except (IdentityError, MissingImportError, StoreError, OSError, sqlite3.Error) as error:
            self._refuse(describe_error(error))
            return
        node.lifecycle.add_failure_observer(lambda reason: self._exit(EXIT_FAILED, reason))
        node.startup.addCallback(lambda _: self._on_startup_ended())
        node.setServiceParent(self)  # This starts it.

    def _on_startup_ended(self) -> None:
        # A node that has failed has reported that already, and one that was stopped first has not started.
        if self._report is not None and self.running:
            self._report.succeed()

    def _refuse(self, reason: str) -> None:
        """Exit because the node's certificate or data directory is unusable."""
        if self._report is None:
            print(f"node {self._node_id}: {reason}", file=sys.__stderr__, flush=True)  # twistd has replaced stderr.
        else:
            log.critical("cannot start: {reason}", reason=reason)
        self._exit(EXIT_USAGE, reason)

    def _exit(self, status: int, reason: str) -> None:
        if self._report is not None:
            self._report.fail(status, f"node {self._node_id}: {reason}")
        self._reactor.addSystemEventTrigger("after", "shutdown", self._remove_pid_file)
        exit_with_failure(self._reactor, status)

    def _remove_pid_file(self) -> None:
        if self._pid_file is not None:
            with suppress(OSError):
                self._pid_file.unlink()


def _check_installation_is_readable() -> None:
    """Raise `OSError` if the node could not import a module later, because `--uid` has taken away its access."""
    for file in os.__file__, sys.modules[Logger.__module__].__file__, __file__:
        try:
            Path(file or "").open("rb").close()
        except PermissionError:
            raise OSError(f"the account with the ID {os.geteuid()} cannot read the installed file {file}") from None
