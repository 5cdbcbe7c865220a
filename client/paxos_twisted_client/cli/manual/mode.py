"""Manual mode, which reads commands from a terminal or pipe."""

import sys
from typing import Any, Protocol

from rich.console import Console
lazy from twisted.internet import asyncioreactor

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.console import make_console
from paxos_twisted.common.stdio import OutputError, report_output_error
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.connection_notices import ConnectionNotices
from paxos_twisted_client.cli.manual.repl import Repl
from paxos_twisted_client.cli.manual.terminal import PipeTerminal, Terminal
from paxos_twisted_client.cli.outcomes import EXIT_USAGE
from paxos_twisted_client.cli.pools import make_silent_pool_factory
from paxos_twisted_client.cli.reactor import run_reactor
from paxos_twisted_client.core.pool import Pool
lazy from paxos_twisted_client.cli.manual.prompt_terminal import PromptTerminal


class ManualMode(Protocol):
    """A loop that reads and executes commands from a terminal or pipe."""

    async def run(self) -> int:
        """Process input until it ends, and return the exit code."""
        ...

    def show_connection_notice(self, text: str) -> None:
        """Tell the user about a redirect, or about a lost or restored connection."""
        ...


class ManualModeFactory(Protocol):
    """A constructor for a `ManualMode`, such as `paxos_twisted_client.cli.manual.repl.Repl`."""

    def __call__(
        self, app_cli: Any, pool: Pool, terminal: Any, out: Console, err: Console, *, is_json: bool
    ) -> ManualMode:
        """Create a manual mode that reads from `terminal`, a `paxos_twisted_client.cli.manual.terminal.Terminal`."""
        ...


def run_manual(app_cli: AppCli, settings: ClientSettings, manual_factory: ManualModeFactory | None) -> None:
    is_json = settings.is_json
    is_tty = sys.stdin.isatty() and sys.stdout.isatty()
    make_pool = make_silent_pool_factory(app_cli, settings)
    if is_tty:
        monotonic_reactor(asyncioreactor.install)

    async def run(reactor: Any) -> int:
        pool = make_pool(make_reactor_io(reactor))

        cluster = settings.resolve_target(app_cli.application).cluster
        terminal: Terminal = (
            PromptTerminal(app_cli.application, app_cli.completions, lambda: format_toolbar(app_cli, pool, cluster))
            if is_tty
            else PipeTerminal(reactor, sys.stdin)
        )
        factory: ManualModeFactory = Repl if manual_factory is None else manual_factory
        manual_mode = factory(app_cli, pool, terminal, make_console(), make_console(stderr=True), is_json=is_json)
        ConnectionNotices(
            pool, manual_mode.show_connection_notice, verbose=settings.is_verbose, show_attempts=manual_factory is None
        )
        try:
            exit_code = await manual_mode.run()
            if isinstance(terminal, PipeTerminal) and terminal.error is not None:
                print(f"{terminal.error}; stopped reading", file=sys.stderr)
                return max(exit_code, EXIT_USAGE)
            return exit_code
        except OutputError as error:
            return report_output_error(error, "stopped: the last result")
        finally:
            await close_pool(pool)

    run_reactor(run)


def format_toolbar(app_cli: AppCli, pool: Pool, cluster: str) -> str:
    """Return the toolbar text, with the most important part first because narrow terminals truncate it."""
    connection_status = pool.leader or (
        f"looking for the leader: {pool.last_error}" if pool.last_error else "not connected"
    )
    return " · ".join(filter(None, (app_cli.format_toolbar(), connection_status, cluster)))
