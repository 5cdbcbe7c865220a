"""The options that all our client programs share: which cluster, how patient, how to print."""

import math
import os
import re
from collections.abc import Callable
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, WHERE, find_config
from paxos_twisted.protocol.client import ANY_AGE
from paxos_twisted.security.identity import Identity, IdentityError, my_identity, with_token
from paxos_twisted_client.cluster_file import ClusterFileError, Target, read_cluster_file
from paxos_twisted_client.limits import ADDRESSES_MAX
from paxos_twisted_client.timeouts import Patience

Function = TypeVar("Function", bound=Callable[..., Any])

DEFAULT_CLUSTER: Final = "local"
"""As `paxoscluster up` and `paxosctl config make` call theirs."""

CLEAR: Final = "clear"

LOSS_MAX: Final = 0.9
"""With more, hardly any handshake would be followed by an answer."""

_DURATION = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m)")
_UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0}


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Read "host:port,host:port,…", without repetitions and in the same order.

    Raises:
        ValueError: a sentence that says what is wrong with `text`.
    """
    addresses = tuple(dict.fromkeys(parse_address(part.strip()) for part in text.split(",") if part.strip()))
    if not addresses:
        raise ValueError("no address of a node; write host:port,host:port")
    if len(addresses) > ADDRESSES_MAX:
        raise ValueError(f"{len(addresses)} addresses; {ADDRESSES_MAX} are allowed")
    return addresses


class DurationType(click.ParamType[float]):
    """A time with its unit, e.g. 250ms."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Seconds."""
        if isinstance(value, float | int):
            return float(value)
        found = _DURATION.fullmatch(value.strip())
        if found is None or not float(found[1]):
            self.fail(f"{value!r} is not a duration; write a number above 0 and a unit: 250ms, 1s, 2m", param, ctx)
        return float(found[1]) * _UNITS[found[2]]


class AgeType(DurationType):
    """How old an answer may be: a duration, 0, or any."""

    name = "age"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Milliseconds, or ANY_AGE."""
        if isinstance(value, int):
            return value
        if value.strip() in ("0", "any"):
            return 0 if value.strip() == "0" else ANY_AGE
        return math.ceil(super().convert(value, param, ctx) * 1000)


def by_password(certs: Path, user: str) -> Identity:
    """Who a user is, once he has typed his password.

    Raises:
        IdentityError: nobody says whom to trust.
    """
    from paxos_twisted.security.password import token_of  # noqa: PLC0415 - only here

    cluster = with_token(certs, user).papers.who.cluster
    return with_token(certs, token_of(cluster, user, click.prompt("Password", hide_input=True, err=True)))


def shared_options(function: Function) -> Function:
    """Add the shared options to a command. They may stand before or behind a subcommand."""
    patience = Patience()
    options = [
        click.option("--nodes", metavar="HOST:PORT,…", help="Addresses of the nodes.  [env: PAXOS_NODES]"),
        click.option(
            "-c",
            "--config",
            type=click.Path(path_type=Path),
            help=f"Configuration of the cluster. Default: {WHERE}.  [env: PAXOS_CONFIG]",
        ),
        click.option(
            "--cluster", help=f"Name of the cluster, with --nodes. Default: {DEFAULT_CLUSTER}.  [env: PAXOS_CLUSTER]"
        ),
        click.option(
            "--identity",
            metavar="FILE",
            help="Your certificate, with its key beside it, or your token. Default: that of certs/ beside the "
            f"configuration. With --nodes also {CLEAR}: connections are not encrypted.  [env: PAXOS_IDENTITY]",
        ),
        click.option("--user", metavar="NAME", help="Your name, to log in by password."),
        click.option(
            "--output",
            type=click.Choice(["table", "json"]),
            help="Format of the results. Default: table.  [env: PAXOS_OUTPUT]",
        ),
        click.option(
            "--timeout",
            type=DurationType(),
            help=f"Time limit of a request with its retries. Default: {patience.request_s:g}s.  [env: PAXOS_TIMEOUT]",
        ),
        click.option(
            "--dial-timeout",
            type=DurationType(),
            help=f"Time limit to connect. Default: {patience.dial_s * 1000:g}ms.",
        ),
        click.option(
            "--read-timeout", type=DurationType(), help=f"Time limit of a silent node. Default: {patience.read_s:g}s."
        ),
        click.option(
            "--write-timeout",
            type=DurationType(),
            help=f"Time limit to send. Default: {patience.write_s:g}s.",
        ),
        click.option(
            "--stale",
            type=AgeType(),
            help="Let any node answer reads. They may miss changes of this last time: 250ms, 1s, any. 0: they miss "
            "nothing.  [env: PAXOS_STALE]",
        ),
        click.option(
            "--loss",
            type=click.FloatRange(0, LOSS_MAX),
            help="For tests: lose this share of all messages, such as 0.05 for 5 %.",
        ),
    ]
    for option in reversed(options):
        function = option(function)
    return function


class Settings:
    """The shared options, gathered from the command line (the last place wins) and the environment."""

    def __init__(self) -> None:
        self._given: dict[str, Any] = {}
        self._application = ""
        self._find_config = cache(find_config)  # Print its notices only once.

    def take(self, given: dict[str, Any]) -> None:
        """Remember the options of one place."""
        self._given |= {name: value for name, value in given.items() if value is not None}

    @property
    def is_json(self) -> bool:
        """Whether results are printed as JSON."""
        output = self._value("output", click.Choice(["table", "json"])) or "table"
        return bool(output == "json")

    @property
    def loss(self) -> float:
        """Share of messages to lose."""
        return float(self._value("loss", click.FloatRange(0, LOSS_MAX)) or 0.0)

    @property
    def age_ms(self) -> int | None:
        """How old answers to reads may be, see `Pool`."""
        value: int | None = self._value("stale", AgeType())
        return value

    def patience(self) -> Patience:
        """The timeouts."""
        standard = Patience()
        kind = DurationType()
        return Patience(
            dial_s=self._value("dial_timeout", kind) or standard.dial_s,
            read_s=self._value("read_timeout", kind) or standard.read_s,
            write_s=self._value("write_timeout", kind) or standard.write_s,
            request_s=self._value("timeout", kind) or standard.request_s,
        )

    def target(self, application: str) -> Target:
        """The cluster: `--nodes` wins over `--config`, the command line over the environment.

        Raises:
            click.UsageError: it is not named, or its configuration cannot be used.
        """
        self._application = application
        if nodes := self._nodes():
            return self._from_nodes(nodes, application)
        if path := self._find_config(self._given.get("config"), application):
            return self._from_file(path, application)
        raise click.UsageError(
            f"{CONFIG_NOT_FOUND}. Pass --config FILE or --nodes host:port,host:port, "
            "set PAXOS_CONFIG or PAXOS_NODES, or start a local cluster: "
            f"paxoscluster up --application {application}"
        )

    @cached_property
    def identity(self) -> Identity | None:
        """With what we prove who we are; None: connections are in clear text. A word about its end is said on stderr.

        Raises:
            click.UsageError: there is none, or it cannot be used.
        """
        word = self._value("identity")
        if self._nodes() and word == CLEAR:
            return None
        config = self._find_config(self._given.get("config"), self._application)
        if config is None and not word:
            raise click.UsageError(
                "Which certificate is yours? With --nodes, say --identity FILE; or --identity clear, if the cluster's "
                "connections are not encrypted"
            )
        try:
            certs = Path() if config is None else read_cluster_file(config).certs
            if certs is None:
                return None
            user = self._given.get("user")
            identity = my_identity(certs, word) if user is None else by_password(certs, user)
        except (ClusterFileError, IdentityError) as error:
            raise click.UsageError(str(error)) from error
        if warning := identity.papers.warning:
            click.echo(warning, err=True)
        return identity

    def _nodes(self) -> str | None:
        """Return `--nodes`, or `PAXOS_NODES` unless `--config` overrides it."""
        return self._given.get("nodes") or (None if self._given.get("config") else os.environ.get("PAXOS_NODES"))

    def _from_nodes(self, nodes: str, application: str) -> Target:
        try:
            addresses = parse_addresses(nodes)
        except ValueError as error:
            raise click.UsageError(f"--nodes: {error}") from error
        return Target(self._value("cluster") or DEFAULT_CLUSTER, application, addresses)

    def _from_file(self, path: Path, application: str) -> Target:
        try:
            target = read_cluster_file(path)
        except ClusterFileError as error:
            raise click.UsageError(str(error)) from error
        if target.application != application:
            program = APPLICATIONS[target.application].program
            raise click.UsageError(
                f"{path}: this cluster runs {target.application}; use {program}, or start one with "
                f"{application}: paxoscluster up --application {APPLICATIONS[application].typed}"
            )
        return target

    def _value(self, name: str, kind: "click.ParamType[Any] | None" = None) -> Any:
        value = self._given.get(name)
        if value is None:
            variable = f"PAXOS_{name.upper()}"
            value = os.environ.get(variable) or None
            if value is not None and kind is not None:
                try:
                    value = kind.convert(value, None, None)
                except click.BadParameter as error:
                    raise click.UsageError(f"{variable}: {error.message}") from error
        return value
