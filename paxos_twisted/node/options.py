"""The command line of a node: `twistd -n paxosnode …`, or `paxosnode …`, which is the same in the foreground.

Everything that can be wrong is found before the reactor runs. A wrong command line is a `UsageError` (twistd prints it
under its help and exits with 1, paxosnode exits with 2); a configuration that cannot be used is written to stderr, one
problem a line, and both exit with 2.
"""
# mypy: disallow-untyped-calls=False
# (twisted.application and twisted.python.usage have few annotations)

import os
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
from paxos_twisted.address import Address, parse_address
from paxos_twisted.clock import monotonic_reactor
from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.config.spellings import Spelling, respell
from paxos_twisted.identity import IdentityError
from paxos_twisted.node.extras import NO_EXTRAS, Extras, check_skip_slots, parse_slots
from paxos_twisted.observe import logs
from paxos_twisted.output import FileNumber, Output, finish
from paxos_twisted.quantities import parse_duration
from paxos_twisted.types import NodeId

DESCRIPTION = "A replica of a Paxos-Twisted cluster."

SPELLINGS = {
    "-uid": Spelling("--uid"),
    "-port": Spelling("--port"),
    "-skip_slots": Spelling("--skip-slots"),
    "-loss": Spelling("--loss"),
}
"""Options as the chat's and the auction's texts write them. (-c is understood anyway.)"""

EXIT_USAGE = 2
"""The command line or the configuration is wrong."""


class Options(usage.Options):
    """The options of one node. After parsing, `config` and `node_id` say what to run."""

    longdesc = (
        "Runs one node of a cluster. docs/configuration.md explains the configuration. The first start of a node needs "
        "--first-start. PAXOS_CONFIG and PAXOS_NODE_ID can replace --config and --node-id."
    )

    optParameters: ClassVar[list[list[Any]]] = [
        ["config", "c", None, "Configuration of the cluster, the same on all nodes."],
        ["node-id", "i", None, "Id of this node."],
        [
            "uid",
            None,
            None,
            "Instead of --node-id, as the chat's text counts: 0 is the highest id.",
        ],
        ["port", None, None, "Instead of --node-id, as the auction's text does: the port of its address."],
        ["data-dir", "d", None, "Data directory, instead of the configured one."],
        [
            "listen",
            None,
            None,
            "Listen here, such as 0.0.0.0:7101. Others still use the configured address.",
        ],
        ["http", None, None, "HTTP address, instead of the configured one."],
        [
            "service",
            None,
            None,
            "While this node leads, also listen for clients on this host:port (docs/running.md).",
        ],
        ["on-lead", None, None, "Shell command to run when this node begins to lead."],
        ["on-follow", None, None, "Shell command to run when this node stops leading, and at each start."],
        ["answer-delay", None, None, "For tests: delay the answer to each bid, such as 100ms (auctions)."],
        ["applied-log", None, None, "For tests: write every applied command to this file, as JSON lines."],
        ["loss", None, None, "For tests: lose this share of the messages to other nodes, 0.05 for 5 %."],
        [
            "skip-slots",
            None,
            None,
            "For tests: slots that the first leader of a new cluster leaves out: 1,2,3.",
        ],
        ["log-level", None, "info", f"Least important level to log: {', '.join(logs.LEVELS)}."],
    ]
    optFlags: ClassVar[list[list[Any]]] = [
        ["check", None, "Check the configuration, print it with all defaults, and exit."],
        ["first-start", None, "Start a node that has never run before: makes its data directory."],
        [
            "newest-copy",
            None,
            "Start with a copied or moved data directory, without asking all other nodes. If there was a newer copy, "
            "answered commands can be lost.",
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

    def postOptions(self) -> None:
        """Check everything.

        Raises:
            UsageError: the command line is wrong.
            SystemExit: after --check, or when the configuration cannot be used (its problems are on stderr).
        """
        if not __debug__:
            raise usage.UsageError("a node does not run under python -O: it relies on its assertions")
        path = self["config"] or self.environ.get("PAXOS_CONFIG")
        if not path:
            raise usage.UsageError("which configuration? Say --config FILE, or set PAXOS_CONFIG")
        self.node_id = self._given_node_id()
        listen, http = self._given_address("listen"), self._given_address("http")
        if self["log-level"] not in logs.LEVELS:
            raise usage.UsageError(f'--log-level: "{self["log-level"]}" is none of {", ".join(logs.LEVELS)}')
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
        except ConfigError as error:
            _exit(error.problems)
        for warning in self.config.warnings:
            print(f"warning: {warning}", file=sys.stderr)
        if self["check"]:
            sys.stdout.write(self.config.effective(self.node_id))
            raise SystemExit(0)
        self._choose_log()

    def _given_node_id(self) -> NodeId | None:
        if self["uid"] or self["port"]:
            return self._named_otherwise()
        text = self["node-id"] or self.environ.get("PAXOS_NODE_ID")
        if not text:
            if not self["check"]:
                raise usage.UsageError("which node? Say --node-id N, or set PAXOS_NODE_ID")
            for option in ("data-dir", "listen", "http"):
                if self[option]:
                    raise usage.UsageError(f"--{option} belongs to one node: say --node-id N too")
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--node-id: "{text}" is not a number')
        return NodeId(int(text))

    def _named_otherwise(self) -> NodeId:
        option, text = ("uid", self["uid"]) if self["uid"] else ("port", self["port"])
        if self["node-id"] or (self["uid"] and self["port"]):
            raise usage.UsageError("--node-id, --uid and --port name the same thing: say one of them")
        if not (text.isascii() and text.isdigit() and len(text) <= 9):
            raise usage.UsageError(f'--{option}: "{text}" is not a number')
        try:
            nodes = load(self["config"] or self.environ["PAXOS_CONFIG"]).nodes
        except ConfigError as error:
            _exit(error.problems)
        if option == "uid":
            found = [node.id for uid, node in enumerate(reversed(nodes)) if uid == int(text)]
            known = f"0 to {len(nodes) - 1}"
        else:
            found = [node.id for node in nodes if node.address.port == int(text)]
            known = ", ".join(str(node.address.port) for node in nodes)
        if len(found) != 1:
            raise usage.UsageError(f"--{option}: {text} names no node, or several; there are {known}")
        return found[0]

    def _given_extras(self) -> Extras:
        skips: frozenset[int] = frozenset()
        try:
            delay = parse_duration(self["answer-delay"]) if self["answer-delay"] else 0
            loss = float(self["loss"] or 0)
            if not 0 <= loss < 1:
                raise ValueError(f"{self['loss']} is no share of messages; write 0.05 for 5 %")
            if self["on-lead"] and self.config.shared.engine == "epaxos":
                raise ValueError("--on-lead: with engine epaxos every node serves clients: all would run it")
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
        command = f"paxosnode --config {self.config.path} --node-id {node_id}"
        if self["data-dir"]:
            command += f" --data-dir {folder}"
        if not found and not self["first-start"]:
            raise ConfigError(
                [
                    f"{self.config.path}: node {node_id} has no data in {folder}. To begin anew, type: "
                    f"{command} --first-start",
                    "If it has run before, its disk is lost. The others then have to let it in: paxosctl members set "
                    "(docs/running.md#change-the-members).",
                ]
            )
        if found and self["first-start"] and DATABASE not in found:
            raise ConfigError(
                [
                    f"{self.config.path}: --first-start, but {folder} is not empty ({', '.join(found[:5])}), and has "
                    "no log. If a first start or `paxosctl restore` was broken off, empty the directory and do that "
                    "again."
                ]
            )
        if found and self["first-start"]:
            raise ConfigError(
                [
                    f"{self.config.path}: --first-start, but node {node_id} has data in {folder} "
                    f"({', '.join(found[:5])}). To go on with it, type: {command}"
                ]
            )

    def _check_alone(self, node_id: NodeId) -> None:
        """The data directory's lock keeps a second process out. It is looked at before ports are, which would only say
        that they are in use."""
        from paxos_twisted.storage.directory import owner_of  # noqa: PLC0415 (the help works without it)

        owner = owner_of(self.config.node(node_id).data_dir)
        if owner is not None:
            raise ConfigError([f"{self.config.path}: node {node_id} runs already: process {owner}"])

    def _choose_log(self) -> None:
        """Let our observer write the log, wherever twistd was told to log, unless it was given an observer."""
        twistd = self.parent
        if twistd is None:
            return
        if twistd.get("logger"):
            if self["json-log"]:
                raise usage.UsageError("--json-log does not go together with twistd's --logger")
            return
        file = twistd.get("logfile") or ("-" if twistd.get("nodaemon") else "twistd.log")
        if file == "-" and not twistd.get("nodaemon"):
            raise usage.UsageError("a daemon cannot log to stdout")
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
    from paxos_twisted.node.service import make_node  # noqa: PLC0415 (the help works without it)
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
    given = sys.argv[1:] if arguments is None else arguments
    twistd = _Foreground()
    try:
        twistd.parseOptions(["--nodaemon", "--pidfile=", "paxosnode", *respell(given, SPELLINGS)])
    except usage.UsageError as error:
        print(f"paxosnode: {error}\nTry: paxosnode --help", file=sys.stderr)
        raise SystemExit(EXIT_USAGE) from error
    runApp(twistd)
