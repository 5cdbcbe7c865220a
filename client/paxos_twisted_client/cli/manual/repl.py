"""The default manual mode: a read-eval-print loop for application commands."""

import json

from rich.console import Console
from rich.text import Text

from paxos_twisted.apps.cli import AppCli, InputError, find_builtin, list_builtins, name_builtin
from paxos_twisted_client.cli.arguments import parse_prompt_tokens
from paxos_twisted_client.cli.benchmark.statistics import summarize
from paxos_twisted_client.cli.command_parser import COMMAND_FIELD, CommandBuilder
from paxos_twisted_client.cli.manual.terminal import PromptCanceledError, Terminal, is_comment, print_line
from paxos_twisted_client.cli.outcomes import (
    EXIT_OK,
    EXIT_USAGE,
    format_outcome,
    get_exit_code,
    outcome_to_json,
)
from paxos_twisted_client.cli.reactor import execute
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import OK, UNKNOWN

RTT_SAMPLES_MAX = 100_000
"""Maximum number of round-trip times retained for `status`. Beyond it, the older half is discarded."""


class Repl:
    """A loop that reads commands and prints the results. On a terminal, it prompts for missing arguments."""

    def __init__(
        self, app_cli: AppCli, pool: Pool, terminal: Terminal, out: Console, err: Console, *, is_json: bool = False
    ) -> None:
        self._app_cli = app_cli
        self._pool = pool
        self._executor = RequestExecutor(pool)
        self._terminal = terminal
        self._out = out
        self._err = err
        self._is_json = is_json
        self._rtts_ns: list[int] = []
        self._exit_code = EXIT_OK
        self._has_quit = False

    async def run(self) -> int:
        """Process input until it ends. Return 0 on a terminal, or the highest exit code for piped input."""
        interactive = self._terminal.is_interactive
        if interactive:
            self._out.print(
                Text.assemble(
                    f"Type {'an' if self._app_cli.unit[0] in 'aeiou' else 'a'} {self._app_cli.unit}, e.g. ",
                    (self._app_cli.example, "bold"),
                    f", or press Enter to be prompted for {self._app_cli.prompted_inputs}. Type ",
                    (name_builtin(self._app_cli, "help") or "Tab", "bold"),
                    " for commands or ",
                    (name_builtin(self._app_cli, "quit") or "Ctrl-D", "bold"),
                    " to exit.",
                )
            )
        while not self._has_quit:
            try:
                text = await self._terminal.read_command()
                if text is None:
                    break
                # Text that is pasted into a terminal arrives in one piece, however many commands it has.
                for line in [line for line in text.split("\n") if line.strip()] or [""]:
                    if not (self._has_quit or is_comment(line)):
                        await self._handle_line(line)
            except PromptCanceledError:
                continue
            except InputError as error:
                self._show_error(str(error))
        return EXIT_OK if interactive else self._exit_code

    def show_connection_notice(self, text: str) -> None:
        self._terminal.print_above_prompt(lambda: print_line(self._err, Text(f"  {text}", style="dim")))

    async def _handle_line(self, line: str) -> None:
        tokens = parse_prompt_tokens(self._app_cli.split(line))
        if not (tokens and self._run_builtin(*tokens)):
            builder = CommandBuilder.from_tokens(self._app_cli, tokens)
            if not self._terminal.is_interactive:
                builder.check_complete()
            if await self._prompt_for_missing(builder):
                await self._execute(builder)

    def _run_builtin(self, word: str, *arguments: str) -> bool:
        """Run a built-in command, or return False if `word` is not one.

        Raises:
            InputError: It has arguments. Such a line was meant for the application, and must not end the input.
        """
        builtin = find_builtin(self._app_cli, word)
        if builtin and arguments:
            raise InputError(f"{word} takes no argument")
        match builtin:
            case "quit":
                self._has_quit = True
            case "help":
                self._print_help()
            case "status":
                self._print_status()
            case _:
                return False
        return True

    async def _prompt_for_missing(self, builder: CommandBuilder) -> bool:
        """Prompt for missing arguments, and return False if the command is abandoned."""
        while not self._has_quit and (field := builder.next_missing()) is not None:
            prompt = builder.get_prompt(field)
            completions = tuple(command.name for command in self._app_cli.commands) if field == COMMAND_FIELD else ()
            text = await self._terminal.read_argument(prompt, completions)
            if not (text or "").strip():
                self._show_error(f"canceled: no {prompt} given")
                return False
            assert text is not None
            try:
                builder.fill(field, text)
            except InputError as error:
                if not self._run_builtin(text.strip()):
                    self._show_error(str(error))
        return not self._has_quit

    async def _execute(self, builder: CommandBuilder) -> None:
        request = await execute(self._executor, builder.build_op())
        self._exit_code = max(self._exit_code, get_exit_code(self._app_cli, request))
        if self._is_json:
            self._out.file.write(json.dumps(outcome_to_json(self._app_cli, request, self._pool.leader)) + "\n")
            self._out.file.flush()
            return
        rtt_ns = request.finished_ns - request.started_ns
        if request.outcome == OK:
            self._rtts_ns.append(rtt_ns)
            if len(self._rtts_ns) > RTT_SAMPLES_MAX:
                del self._rtts_ns[: RTT_SAMPLES_MAX // 2]
        if request.outcome == OK and self._app_cli.succeeded(request.op, request.result):
            output = Text(format_outcome(self._app_cli, request))
            if self._terminal.is_interactive:
                separator = "\n" if "\n" in output.plain else "  "  # Put the time on its own line after a listing.
                output.append(f"{separator}({rtt_ns / NS_PER_S * 1000:.1f} ms)", style="dim")
            print_line(self._out, output, wrap=False)
            if note := self._app_cli.format_note(request.op, request.result):
                print_line(self._err, Text(note, style="dim"))
        else:
            style = "magenta" if request.outcome == UNKNOWN else "yellow" if request.outcome == OK else "red"
            print_line(self._err, Text(format_outcome(self._app_cli, request), style=style))

    def _show_error(self, text: str) -> None:
        self._exit_code = max(self._exit_code, EXIT_USAGE)
        print_line(self._err, Text(self._terminal.locate(text), style="red"))

    def _print_help(self) -> None:
        lines = [(command.usage, command.short_help) for command in self._app_cli.commands]
        lines += list_builtins(self._app_cli).items()
        width = max(len(usage) for usage, _ in lines)
        for usage, help_text in lines:
            print_line(self._out, Text.assemble("  ", (usage.ljust(width), "bold"), f"  {help_text}"))
        if self._app_cli.hints:
            print_line(self._out, Text(f"  {self._app_cli.hints}", style="dim"))

    def _print_status(self) -> None:
        pool = self._pool
        print_line(self._out, Text(f"  {pool.leader or 'not connected'}"))
        reconnects_by_cause = {cause.replace("_", " "): count for cause, count in pool.log.reconnects.items() if count}
        reconnects = ", ".join(f"{cause} {count}" for cause, count in reconnects_by_cause.items()) or "none"
        print_line(self._out, Text(f"  reconnects: {reconnects}"))
        if self._rtts_ns:
            summary = summarize(self._rtts_ns)
            text = (
                f"  {summary.count} {self._app_cli.unit}s completed, round trip "
                f"median {summary.median / 1e6:.2f} ms, max {summary.maximum / 1e6:.1f} ms"
            )
            print_line(self._out, Text(text))
