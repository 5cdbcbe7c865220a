"""The node's command line: `twistd paxosnode`, and `paxosnode`, which runs it in the foreground.

Options and configuration are validated before the reactor runs. Both commands report errors on stderr and exit with 2.
"""
# mypy: disallow-untyped-calls=False
# twisted.application and twisted.python.usage are mostly unannotated.

import errno
import os
import socket
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any, ClassVar, NoReturn

import msgspec
from twisted.application.service import Service
from twisted.python import usage
from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]  # exported on each platform

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.parsing import parse_duration, parse_fraction
from paxos_twisted.common.process import EXIT_USAGE, fill_closed_streams
from paxos_twisted.common.text_input import expand_path
from paxos_twisted.common.types import LOG_LEVELS, NodeId
from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, find_config
from paxos_twisted.config.effective import render_effective
from paxos_twisted.config.option_aliases import OptionAlias, expand_aliases
from paxos_twisted.config.validation import describe_tilde_problem
from paxos_twisted.observability import logs
from paxos_twisted.server.command_line import FLAGS, LONG_DESCRIPTION, PARAMETERS, VERSION, format_help
from paxos_twisted.server.daemon import log_output, pid_file
from paxos_twisted.server.daemon.startup_report import fork_waiting_command
from paxos_twisted.server.daemon.twistd_options import check_supported, is_daemon
from paxos_twisted.server.runtime_options import (
    DEFAULT_RUNTIME_OPTIONS,
    RuntimeOptions,
    check_gap_fits,
    check_skip_slots,
    parse_slots,
)
lazy from paxos_twisted.storage.directory import (
    check_initializable,
    describe_obsolete_format,
    get_lock_holder,
    list_contents,
)
lazy from paxos_twisted.storage.errors import StoreError

DESCRIPTION = "A replica of a Paxos-Twisted cluster."

OPTION_ALIASES = {
    "-uid": OptionAlias("--uid"),
    "-port": OptionAlias("--port"),
    "-skip_slots": OptionAlias("--skip-slots"),
    "-loss": OptionAlias("--loss"),
}
"""Single-dash option aliases used by the chat and auction course texts."""

TWISTD_OPTIONS = ("-n", "--nodaemon", "--pidfile", "-l", "--logfile", "--syslog")
"""Options of twistd that are often misplaced after the plugin name."""


class Options(usage.Options):
    """Command-line options of a node. Parsing sets `config`, `node_id` and `runtime_options`."""

    longdesc = LONG_DESCRIPTION
    optParameters = PARAMETERS
    optFlags = FLAGS
    compData = usage.Completions(
        optActions={
            "config": usage.CompleteFiles("*.yml"),
            "data-dir": usage.CompleteDirs(),
            "log-level": usage.CompleteList(LOG_LEVELS),
        }
    )

    environ: ClassVar[Mapping[str, str]] = os.environ

    config: Config
    """The cluster configuration, with the command-line overrides for this node applied."""
    node_id: NodeId | None
    """The ID of the node to run. It can be None only with `--check`."""
    runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS
    log_file: log_output.LogFile | None = None

    def __str__(self) -> str:
        """Return the help text for the command that was invoked."""
        return format_help() if isinstance(self.parent, _ForegroundOptions) else super().__str__()

    def opt_version(self) -> None:
        """Print the version and exit."""
        print(VERSION)
        raise SystemExit(0)

    # `usage.Options` derives short options from single-letter `opt_` methods.
    opt_V = opt_version
    opt_h = usage.Options.opt_help

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """Parse and validate the node's options.

        Raises:
            SystemExit: The options are invalid. A `UsageError` would make twistd print the entire help text first.
            UsageError: The options are invalid, and the caller is not twistd.
        """
        arguments = expand_aliases(sys.argv[1:] if options is None else options, OPTION_ALIASES)
        try:
            super().parseOptions(arguments)
        except usage.UsageError as error:
            if not isinstance(self.parent, ServerOptions):
                raise
            command = "twistd paxosnode"
            hint = ""
            if isinstance(self.parent, _ForegroundOptions):
                command = "paxosnode"
            elif any(argument.partition("=")[0] in TWISTD_OPTIONS for argument in arguments):
                hint = "; options for twistd go before 'paxosnode'"
            _exit_with_errors([f"{command}: {error}{hint}", f"Try: {command} --help"])

    def parseArgs(self, *arguments: str) -> None:
        """Reject positional arguments, with the option that was probably meant."""
        if arguments:
            option = "--node-id" if arguments[0].isdecimal() else "--config"
            raise usage.UsageError(f'unexpected argument "{arguments[0]}"; did you mean {option} {arguments[0]}?')

    def postOptions(self) -> None:
        """Validate the options and load the configuration.

        Raises:
            UsageError: The command line is invalid.
            SystemExit: `--check` has finished, or the configuration is invalid. Errors are printed to stderr.
        """
        if not __debug__:
            raise usage.UsageError("python -O is not supported because the node relies on assertions")
        twistd = self.parent if isinstance(self.parent, ServerOptions) else None
        if twistd is not None:
            check_supported(twistd)
        path = find_config(self["config"], environ=self.environ)
        if path is None:
            raise usage.UsageError(
                f"{CONFIG_NOT_FOUND}\n"
                "Pass --config FILE, set PAXOS_CONFIG, or create one: paxosctl config generate --out cluster.yml"
            )
        read_config = cache(partial(load, path))  # A pipe can be read only once.
        self.node_id = self._parse_node_id(read_config)
        listen = self._parse_address_option("listen")
        http = self._parse_address_option("http")
        etcd_listen = self._parse_address_option("etcd-listen")
        if self["log-level"] not in LOG_LEVELS:
            raise usage.UsageError(f'--log-level: "{self["log-level"]}" is not one of {", ".join(LOG_LEVELS)}')
        try:
            self.config = read_config()
            self.runtime_options = self._parse_runtime_options()
            if self.node_id is not None:
                data_dir = self._parse_data_dir()
                self.config = self.config.with_node(
                    self.node_id, data_dir=data_dir, listen=listen, http=http, etcd_listen=etcd_listen
                )
                self.config.check_node(self.node_id)
                if not self["check"]:
                    self._check_not_running(self.node_id)
                    self._check_data_dir(self.node_id)
                    if twistd is not None and is_daemon(twistd):
                        self._check_ports(self.node_id)
        except ConfigError as error:
            _exit_with_errors(error.problems)
        except OSError as error:
            _exit_with_errors([f"node {self.node_id}: {error}"])
        for warning in self.config.warnings:
            print(f"warning: {warning}", file=sys.stderr)
        if self["check"]:
            sys.stdout.write(render_effective(self.config, self.node_id))
            raise SystemExit(0)
        # The node is created after twistd has changed to --rundir.
        self.config = msgspec.structs.replace(self.config, path=self.config.path.absolute())
        if twistd is not None:
            self._prepare_twistd(twistd)

    def _parse_node_id(self, read_config: Callable[[], Config]) -> NodeId | None:
        if self["uid"] or self["port"]:
            return self._resolve_uid_or_port(read_config)
        text = self["node-id"] or self.environ.get("PAXOS_NODE_ID")
        if not text:
            if not self["check"]:
                raise usage.UsageError("missing node ID; pass --node-id N or set PAXOS_NODE_ID")
            for option in ("data-dir", "listen", "http", "etcd-listen"):
                if self[option]:
                    raise usage.UsageError(f"--{option} requires --node-id")
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--node-id: "{text}" is not a number')
        return NodeId(int(text))

    def _resolve_uid_or_port(self, read_config: Callable[[], Config]) -> NodeId:
        option, text = ("uid", self["uid"]) if self["uid"] else ("port", self["port"])
        if self["node-id"] or (self["uid"] and self["port"]):
            raise usage.UsageError("--node-id, --uid and --port are mutually exclusive")
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--{option}: "{text}" is not a number')
        try:
            nodes = read_config().nodes
        except ConfigError as error:
            _exit_with_errors(error.problems)
        if option == "uid":
            matches = [node.id for uid, node in enumerate(reversed(nodes)) if uid == int(text)]
            valid_values = f"0 to {len(nodes) - 1}"
        else:
            matches = [node.id for node in nodes if node.address.port == int(text)]
            valid_values = ", ".join(str(node.address.port) for node in nodes)
        if len(matches) != 1:
            raise usage.UsageError(f"--{option}: {text} does not match exactly one node; the nodes have {valid_values}")
        return matches[0]

    def _parse_data_dir(self) -> Path | None:
        if not self["data-dir"]:
            return None
        if problem := describe_tilde_problem(Path.cwd(), self["data-dir"]):
            raise usage.UsageError(f"--data-dir: {problem}")
        return expand_path(self["data-dir"])

    def _parse_runtime_options(self) -> RuntimeOptions:
        skip_slots: frozenset[int] = frozenset()
        try:
            delay_ms = parse_duration(self["reply-delay"]) if self["reply-delay"] else 0
            loss = parse_fraction(self["loss"] or "0")
            if not 0 <= loss < 1:
                raise ValueError(f"--loss: {self['loss']} must be at least 0 and less than 1; use 0.05 for 5%")
            if self["on-promote"] and self.config.shared.engine == "epaxos":
                raise ValueError("--on-promote is not supported by the epaxos engine, which has no leader")
            if self["skip-slots"]:
                skip_slots = parse_slots(self["skip-slots"])
                check_gap_fits(skip_slots, self.config.settings.alpha)
                if self.node_id is not None:
                    check_skip_slots(self.config.shared.engine, self.config.members, self.node_id)
            if self["applied-log"] == "-":
                raise ValueError("--applied-log needs a file or a pipe, because standard output is the node's log")
        except ValueError as error:
            raise usage.UsageError(str(error)) from error
        return RuntimeOptions(
            service_address=self._parse_address_option("service-address"),
            on_promote=self["on-promote"] or "",
            on_demote=self["on-demote"] or "",
            applied_log=expand_path(self["applied-log"]).absolute() if self["applied-log"] else None,
            reply_delay_ms=delay_ms,
            loss=loss,
            trust_copy=bool(self["unsafe-trust-copy"]),
            skip_slots=skip_slots,
        )

    def _parse_address_option(self, option: str) -> Address | None:
        try:
            return parse_address(self[option]) if self[option] else None
        except ValueError as error:
            raise usage.UsageError(f"--{option}: {error}") from error

    def _check_data_dir(self, node_id: NodeId) -> None:
        """Reject an obsolete format, require `--init` for an empty data directory, and refuse it for a member's.

        A node that restarts with an empty disk has lost its promises, so this must never happen by accident
        [rule 53].
        """
        data_dir = self.config.node(node_id).data_dir
        if problem := describe_obsolete_format(data_dir):
            raise ConfigError([problem])
        if self["init"]:
            try:
                check_initializable(data_dir, self.config.shared.cluster, node_id)
            except (StoreError, OSError) as error:
                raise ConfigError([f"{self.config.path}: cannot use --init: {error}."]) from error
        elif not list_contents(data_dir):
            raise ConfigError(
                [
                    f"{self.config.path}: node {node_id} has no data in {data_dir}. If it is new, add --init.",
                    "If another host has replaced this one, switch this one off.",
                    "If the node has lost its data, add it back to the cluster with paxosctl member apply "
                    "(see `paxosctl guide operations change-the-membership`).",
                ]
            )

    def _check_not_running(self, node_id: NodeId) -> None:
        """Fail if another process has locked the data directory. This gives a clearer error than a port conflict."""
        pid = get_lock_holder(self.config.node(node_id).data_dir)
        if pid is not None:
            raise ConfigError([f"{self.config.path}: node {node_id} is already running with PID {pid}"])

    def _check_ports(self, node_id: NodeId) -> None:
        """Report port conflicts before a daemon creates its files."""
        node = self.config.node(node_id)
        for address in filter(None, (node.listen, node.http_listen or node.http, node.etcd_listen or node.etcd)):
            family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
            try:
                socket.create_server((address.host, address.port), family=family).close()
            except OSError as error:
                # Other errors are left to the node, which tries every address that a host name resolves to.
                if error.errno == errno.EADDRINUSE:
                    raise ConfigError(
                        [f"{self.config.path}: node {node_id} cannot listen on {address}: address already in use"]
                    ) from error

    def _prepare_twistd(self, twistd: ServerOptions) -> None:
        """Clear the way for twistd's PID file, and install the node's log observer unless `--logger` was given."""
        fill_closed_streams()  # A daemon redirects their descriptors, and would thereby close its log.
        if twistd["pidfile"]:
            try:
                pid_file.remove_if_stale(Path(twistd["pidfile"]))
            except OSError as error:
                raise usage.UsageError(f"twistd's --pidfile: {error}") from error
        if twistd["logger"]:
            if self["json-log"] or self["log-level"] != self.defaults["log-level"]:
                raise usage.UsageError("--json-log and --log-level cannot be combined with twistd's --logger")
            return
        formatter = logs.LogFormatter(self.node_id, as_json=bool(self["json-log"]))
        twistd["logger"] = log_output.register_observer(self._open_log(twistd), formatter, self["log-level"])

    def _open_log(self, twistd: ServerOptions) -> Callable[[bytes], object]:
        if twistd["syslog"]:
            return log_output.open_syslog(twistd["prefix"])
        file = twistd["logfile"] or ("twistd.log" if is_daemon(twistd) else "-")
        if file == "-":
            if is_daemon(twistd):
                raise usage.UsageError("a daemon cannot log to stdout; pass -n or --logfile FILE to twistd")
            return log_output.open_stdout()
        try:
            self.log_file = log_output.LogFile(Path(file))
        except OSError as error:
            raise usage.UsageError(f"twistd's --logfile: cannot write {file}: {error.strerror}") from error
        return self.log_file.write


def makeService(options: Options) -> Service:
    """Return the service that dedicates twistd's process to the node. For a daemon, it returns in a child process."""
    # Lazy imports would run after the fork, where an error no longer reaches the terminal. Imports at the top of the
    # module would slow down `twistd --help`.
    from paxos_twisted.server.daemon.node_process import NodeProcess  # noqa: PLC0415
    from paxos_twisted.server.service import make_node  # noqa: PLC0415

    assert options.node_id is not None
    twistd = options.parent
    report = fork_waiting_command() if twistd is not None and is_daemon(twistd) else None
    reactor = monotonic_reactor()
    make = partial(
        make_node,
        options.config,
        options.node_id,
        reactor=reactor,
        init=bool(options["init"]),
        tune_gc=True,
        environ=options.environ,
        runtime_options=options.runtime_options,
    )
    pid_path = Path(twistd["pidfile"]) if twistd is not None and twistd["pidfile"] else None
    return NodeProcess(reactor, options.node_id, make, options.log_file, pid_path, report)


def _exit_with_errors(problems: Sequence[str]) -> NoReturn:
    for problem in problems:
        print(problem, file=sys.stderr)
    raise SystemExit(EXIT_USAGE)


class _ForegroundOptions(ServerOptions):
    """The twistd options, with `paxosnode` as the only subcommand."""

    @property
    def subCommands(self) -> Iterator[tuple[str, None, type[Options], str]]:
        self.loadedPlugins: dict[str, Any] = {"paxosnode": _ServiceMaker()}
        yield ("paxosnode", None, Options, DESCRIPTION)


class _ServiceMaker:
    """An `IServiceMaker` for `paxosnode` that bypasses plugin discovery."""

    tapname = "paxosnode"
    description = DESCRIPTION
    options = Options
    makeService = staticmethod(makeService)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a node in the foreground until it receives SIGTERM or SIGINT."""
    twistd_options = _ForegroundOptions()
    twistd_options.parseOptions(
        ["--nodaemon", "--pidfile=", "paxosnode", *(sys.argv[1:] if arguments is None else arguments)]
    )
    runApp(twistd_options)
