"""The node's command line: `twistd paxosnode`, and `paxosnode`, which runs it in the foreground.

Options and configuration are validated before the reactor runs. Both commands report errors on stderr and exit with 2.
"""
# mypy: disallow-untyped-calls=False
# (twisted.application and twisted.python.usage have few annotations)

import errno
import os
import socket
import sqlite3
import sys
import syslog
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NoReturn

from twisted.application.service import Service
from twisted.logger import ILogObserver
from twisted.python import usage
from twisted.python.logfile import LogFile
from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]  # exported on each platform

import paxos_twisted
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.nonblocking_output import FileNumber, Output, finish
from paxos_twisted.common.parsing import parse_duration
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, find_config
from paxos_twisted.config.option_aliases import Spelling, respell
from paxos_twisted.observability import logs
from paxos_twisted.security.identity import IdentityError
from paxos_twisted.server.runtime_options import NO_EXTRAS, Extras, check_skip_slots, parse_slots

DESCRIPTION = "A replica of a Paxos-Twisted cluster."

SPELLINGS = {
    "-uid": Spelling("--uid"),
    "-port": Spelling("--port"),
    "-skip_slots": Spelling("--skip-slots"),
    "-loss": Spelling("--loss"),
}
"""Options as the chat's and the auction's texts write them. (-c is understood anyway.)"""

TWISTD_OPTIONS = ("-n", "--nodaemon", "--pidfile", "-l", "--logfile", "--syslog")
"""Options of twistd that are often misplaced after the plugin name."""

EXIT_USAGE = 2
"""The command line or the configuration is wrong."""


class Options(usage.Options):
    """The options of one node. After parsing, `config` and `node_id` say what to run."""

    longdesc = (
        "Run one node of a cluster. Generate a configuration with `paxosctl config make --out cluster.yml`, then start "
        "each new node with --node-id and --first-start. Options for twistd (-n, --pidfile, --logfile) go before "
        "`paxosnode`, and each daemon needs its own PID file and log file. See docs/operations.md for a three-node "
        "example."
    )

    optParameters: ClassVar[list[list[Any]]] = [
        ["config", "c", None, "Cluster configuration file. Default: PAXOS_CONFIG, or the nearest cluster.yml."],
        ["node-id", "i", None, "ID of this node. Default: PAXOS_NODE_ID."],
        ["uid", None, None, "Select the node by rank instead of by ID; 0 is the node with the highest ID."],
        ["port", None, None, "Select the node by its configured port instead of by ID."],
        ["data-dir", "d", None, "Override the configured data directory."],
        ["listen", None, None, "Bind to this host:port. Peers and clients still connect to the configured address."],
        ["http", None, None, "Override the configured HTTP listen address."],
        ["service", None, None, "Additional host:port on which to accept clients while this node is the leader."],
        ["on-lead", None, None, "Shell command to run when this node becomes the leader."],
        ["on-follow", None, None, "Shell command to run at startup and when this node loses leadership."],
        ["answer-delay", None, None, "Testing: delay the reply to each auction bid, e.g. 100ms."],
        ["applied-log", None, None, "Testing: write every applied command to this file as JSON lines."],
        ["loss", None, None, "Testing: drop this fraction of peer messages, e.g. 0.05."],
        ["skip-slots", None, None, "Testing: slots for the first leader of a new cluster to skip, e.g. 1,2,3."],
        ["log-level", None, "info", f"Minimum log level: {', '.join(logs.LEVELS)}."],
    ]
    optFlags: ClassVar[list[list[Any]]] = [
        ["check", None, "Validate the configuration, print it with all defaults, and exit."],
        ["first-start", None, "Initialize the data directory of a new node. Omit when restarting."],
        [
            "newest-copy",
            None,
            "Start from a copied or moved data directory without confirmation from all peers. Acknowledged writes can "
            "be lost if a newer copy exists.",
        ],
        ["json-log", None, "Log as JSON lines."],
    ]
    compData = usage.Completions(
        optActions={
            "config": usage.CompleteFiles("*.yml"),
            "data-dir": usage.CompleteDirs(),
            "log-level": usage.CompleteList(logs.LEVELS),
        }
    )

    environ: ClassVar[Mapping[str, str]] = os.environ

    config: Config
    """The configuration, with what the command line says about this node."""
    node_id: NodeId | None
    """None only with --check."""
    extras: Extras = NO_EXTRAS

    def getSynopsis(self) -> str:
        """The first line of the help."""
        if isinstance(self.parent, _Foreground):
            return "Usage: paxosnode [options]"
        return str(super().getSynopsis())

    def opt_version(self) -> None:
        """Print the version and exit."""
        print(f"paxosnode, version {paxos_twisted.__version__}")
        raise SystemExit(0)

    # Twisted takes a method with a name like these for a short option.
    opt_V = opt_version
    opt_h = usage.Options.opt_help

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """Parse and validate the node's options.

        Raises:
            SystemExit: The options are invalid. A `UsageError` would make twistd print the entire help text first.
            UsageError: The options are invalid, and the caller is not twistd.
        """
        arguments = respell(sys.argv[1:] if options is None else options, SPELLINGS)
        try:
            super().parseOptions(arguments)
        except usage.UsageError as error:
            if not isinstance(self.parent, ServerOptions):
                raise
            command, hint = "twistd paxosnode", ""
            if isinstance(self.parent, _Foreground):
                command = "paxosnode"
            elif any(word.partition("=")[0] in TWISTD_OPTIONS for word in arguments):
                hint = "; options for twistd go before 'paxosnode'"
            _exit([f"{command}: {error}{hint}", f"Try: {command} --help"])

    def postOptions(self) -> None:
        """Check everything.

        Raises:
            UsageError: the command line is wrong.
            SystemExit: after --check, or when the configuration cannot be used (its problems are on stderr).
        """
        if not __debug__:
            raise usage.UsageError("python -O is not supported because the node relies on assertions")
        path = find_config(self["config"], environ=self.environ)
        if path is None:
            raise usage.UsageError(
                f"{CONFIG_NOT_FOUND}\n"
                "Pass --config FILE, set PAXOS_CONFIG, or create one: paxosctl config make --out cluster.yml"
            )
        self.node_id = self._given_node_id(path)
        listen, http = self._given_address("listen"), self._given_address("http")
        if self["log-level"] not in logs.LEVELS:
            raise usage.UsageError(f'--log-level: "{self["log-level"]}" is not one of {", ".join(logs.LEVELS)}')
        try:
            self.config = load(path)
            self.extras = self._given_extras()
            if self.node_id is not None:
                data_dir = Path(self["data-dir"]) if self["data-dir"] else None
                self.config = self.config.with_node(self.node_id, data_dir=data_dir, listen=listen, http=http)
                self.config.check_node(self.node_id)
                if not self["check"]:
                    self._check_first_start(self.node_id)
                    self._check_alone(self.node_id)
                    if isinstance(self.parent, ServerOptions) and not self.parent["nodaemon"]:
                        self._check_ports(self.node_id)
        except ConfigError as error:
            _exit(error.problems)
        for warning in self.config.warnings:
            print(f"warning: {warning}", file=sys.stderr)
        if self["check"]:
            sys.stdout.write(self.config.effective(self.node_id))
            raise SystemExit(0)
        self._choose_log()

    def _given_node_id(self, config_path: Path) -> NodeId | None:
        if self["uid"] or self["port"]:
            return self._named_otherwise(config_path)
        text = self["node-id"] or self.environ.get("PAXOS_NODE_ID")
        if not text:
            if not self["check"]:
                raise usage.UsageError("missing node ID; pass --node-id N or set PAXOS_NODE_ID")
            for option in ("data-dir", "listen", "http"):
                if self[option]:
                    raise usage.UsageError(f"--{option} requires --node-id")
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--node-id: "{text}" is not a number')
        return NodeId(int(text))

    def _named_otherwise(self, config_path: Path) -> NodeId:
        option, text = ("uid", self["uid"]) if self["uid"] else ("port", self["port"])
        if self["node-id"] or (self["uid"] and self["port"]):
            raise usage.UsageError("--node-id, --uid and --port are mutually exclusive")
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--{option}: "{text}" is not a number')
        try:
            nodes = load(config_path).nodes
        except ConfigError as error:
            _exit(error.problems)
        if option == "uid":
            found = [node.id for uid, node in enumerate(reversed(nodes)) if uid == int(text)]
            known = f"0 to {len(nodes) - 1}"
        else:
            found = [node.id for node in nodes if node.address.port == int(text)]
            known = ", ".join(str(node.address.port) for node in nodes)
        if len(found) != 1:
            raise usage.UsageError(f"--{option}: {text} does not match exactly one node; the nodes have {known}")
        return found[0]

    def _given_extras(self) -> Extras:
        skips: frozenset[int] = frozenset()
        try:
            delay = parse_duration(self["answer-delay"]) if self["answer-delay"] else 0
            loss = float(self["loss"] or 0)
            if not 0 <= loss < 1:
                raise ValueError(f"--loss: {self['loss']} must be at least 0 and less than 1; use 0.05 for 5%")
            if self["on-lead"] and self.config.shared.engine == "epaxos":
                raise ValueError("--on-lead is not supported by the epaxos engine, which has no leader")
            if self["skip-slots"]:
                skips = parse_slots(self["skip-slots"])
                if self.node_id is not None:
                    check_skip_slots(self.config.shared.engine, self.config.members, self.node_id)
        except ValueError as error:
            raise usage.UsageError(str(error)) from error
        return Extras(
            service=self._given_address("service"),
            on_lead=self["on-lead"] or "",
            on_follow=self["on-follow"] or "",
            applied_log=Path(self["applied-log"]) if self["applied-log"] else None,
            answer_delay_ms=delay,
            loss=loss,
            is_newest_copy=bool(self["newest-copy"]),
            skip_slots=skips,
        )

    def _given_address(self, option: str) -> Address | None:
        try:
            return parse_address(self[option]) if self[option] else None
        except ValueError as error:
            raise usage.UsageError(f"--{option}: {error}") from error

    def _check_first_start(self, node_id: NodeId) -> None:
        """A node that starts with an empty disk has forgotten its promises, so that is never done by accident.
        [rule 53]"""
        from paxos_twisted.storage.directory import DATABASE, contents  # noqa: PLC0415 (the help works without it)

        folder = self.config.node(node_id).data_dir
        found = contents(folder)
        if not found and not self["first-start"]:
            raise ConfigError(
                [
                    f"{self.config.path}: node {node_id} has no data in {folder}. If it is new, add --first-start.",
                    "If the node has lost its data, add it back to the cluster with paxosctl members set "
                    "(docs/operations.md#change-the-members).",
                ]
            )
        if found and self["first-start"] and DATABASE not in found:
            raise ConfigError(
                [
                    f"{self.config.path}: cannot use --first-start: {folder} is not empty ({', '.join(found[:5])}) "
                    "but has no database. If initialization or `paxosctl restore` was interrupted, empty the directory "
                    "and try again."
                ]
            )
        if found and self["first-start"]:
            raise ConfigError(
                [
                    f"{self.config.path}: cannot use --first-start: node {node_id} has data in {folder} "
                    f"({', '.join(found[:5])}). Omit the option to restart it."
                ]
            )

    def _check_alone(self, node_id: NodeId) -> None:
        """The data directory's lock keeps a second process out. It is looked at before ports are, which would only say
        that they are in use."""
        from paxos_twisted.storage.directory import owner_of  # noqa: PLC0415 (the help works without it)

        owner = owner_of(self.config.node(node_id).data_dir)
        if owner is not None:
            raise ConfigError([f"{self.config.path}: node {node_id} is already running with PID {owner}"])

    def _check_ports(self, node_id: NodeId) -> None:
        """Report port conflicts before daemonizing, after which twistd exits with 0 and errors only reach the log."""
        node = self.config.node(node_id)
        for address in filter(None, (node.listen, node.http_listen or node.http)):
            family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
            try:
                socket.create_server((address.host, address.port), family=family).close()
            except OSError as error:
                # Other errors are left to the node, which tries every address that a host name resolves to.
                if error.errno == errno.EADDRINUSE:
                    raise ConfigError(
                        [f"{self.config.path}: node {node_id} cannot listen on {address}: address already in use"]
                    ) from error

    def _choose_log(self) -> None:
        """Let our observer write the log, wherever twistd was told to log, unless it was given an observer."""
        twistd = self.parent
        if twistd is None:
            return
        if twistd.get("logger"):
            if self["json-log"]:
                raise usage.UsageError("--json-log cannot be combined with twistd's --logger")
            return
        file = twistd.get("logfile") or ("-" if twistd.get("nodaemon") else "twistd.log")
        if file == "-" and not twistd.get("nodaemon"):
            raise usage.UsageError("a daemon cannot log to stdout; pass -n or --logfile FILE to twistd")
        _log_choice.update(
            lines=logs.Lines(self.node_id, as_json=bool(self["json-log"])),
            level=self["log-level"],
            syslog=twistd.get("prefix") if twistd.get("syslog") else None,
            file=file,
        )
        twistd["logger"] = f"{log_observer.__module__}.{log_observer.__name__}"


_log_choice: dict[str, Any] = {}
"""twistd knows the observer by name and calls it without arguments; so what was chosen waits here."""


def log_observer() -> ILogObserver:
    """The observer that the options chose. Called by twistd when it begins to log."""
    lines = _log_choice["lines"]
    output = Output(_log_sink(_log_choice["syslog"], _log_choice["file"]), lines.lost)
    return logs.observer(lines, output.write, level=_log_choice["level"])  # type: ignore[return-value]  # zope's


def _log_sink(prefix: str | None, file: str) -> Callable[[bytes], object]:
    """What takes the lines of the log, however long it needs."""
    if prefix is not None:
        syslog.openlog(prefix)
        return lambda data: [syslog.syslog(line) for line in data.decode().splitlines()]
    if file != "-":
        return LogFile.fromFullPath(file).write  # type: ignore[no-any-return]
    if sys.__stdout__ is None:  # closed: its number belongs to some other file by now
        return lambda data: None
    return FileNumber(sys.__stdout__.fileno()).write


def makeService(options: Options) -> Service:
    """The services of the node, for twistd.

    Raises:
        SystemExit: the data directory of a first start cannot be made; the reason is on stderr.
    """
    from paxos_twisted.server.service import make_node  # noqa: PLC0415 (the help works without it)
    from paxos_twisted.storage.errors import StoreError  # noqa: PLC0415

    assert options.node_id is not None
    reactor = monotonic_reactor()
    reactor.addSystemEventTrigger("after", "shutdown", finish)  # twistd ends the process by a signal
    try:
        return make_node(
            options.config,
            options.node_id,
            reactor=reactor,
            first_start=bool(options["first-start"]),
            extras=options.extras,
        )
    except (IdentityError, StoreError, OSError, sqlite3.Error) as error:
        _exit([f"node {options.node_id}: {error}"])


def _exit(problems: Sequence[str]) -> NoReturn:
    for problem in problems:
        print(problem, file=sys.stderr)
    raise SystemExit(EXIT_USAGE)


class _Foreground(ServerOptions):
    """twistd's options with one subcommand: ours."""

    @property
    def subCommands(self) -> Iterator[tuple[str, None, type[Options], str]]:
        self.loadedPlugins: dict[str, Any] = {"paxosnode": _Maker()}
        yield ("paxosnode", None, Options, DESCRIPTION)


class _Maker:
    """What twistd wants of a plugin."""

    tapname = "paxosnode"
    description = DESCRIPTION
    options = Options
    makeService = staticmethod(makeService)


def main(arguments: Sequence[str] | None = None) -> None:
    """The console script: run a node in the foreground until SIGTERM or SIGINT."""
    twistd = _Foreground()
    twistd.parseOptions(["--nodaemon", "--pidfile=", "paxosnode", *(sys.argv[1:] if arguments is None else arguments)])
    runApp(twistd)
