"""Connection, timeout and output options shared by all command-line clients."""

import math
import os
import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Final

import click

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.click_support import FractionRange, output_options
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, DEFAULT_CONFIG_HELP, AmbiguousClusterError, find_config
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted.security.certificates import IdentityError, check_user_name
from paxos_twisted.security.credential_files import CERT_DIR_NAME
from paxos_twisted.security.identity import Identity, load_client_identity, make_token_identity
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import ADDRESSES_MAX
lazy from paxos_twisted.config.source import read_source
lazy from paxos_twisted.security.password import derive_login_tokens
lazy from paxos_twisted.security.password_prompt import prompt_password
lazy from paxos_twisted_client.cluster_file import ClusterTarget, make_target

DEFAULT_CLUSTER: Final = "local"
"""The default cluster name, matching `paxoscluster up` and `paxosctl config generate`."""

DESTRUCTIVE_COMMANDS: Final = frozenset({"delete", "remove", "close"})
"""The commands that ask which of two clusters is meant, instead of picking one."""

LOSS_MAX: Final = 0.9
"""The maximum simulated message loss. Above it, almost no request would complete."""

_DURATION = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d|w)")
_UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0, "w": 604_800.0}


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Parse comma-separated `host:port` addresses, preserving order and removing duplicates.

    Raises:
        ValueError: An address is invalid, or there are none or too many.
    """
    addresses = tuple(dict.fromkeys(parse_address(part.strip()) for part in text.split(",") if part.strip()))
    if not addresses:
        raise ValueError("no addresses specified; expected host:port,host:port")
    if len(addresses) > ADDRESSES_MAX:
        raise ValueError(f"at most {ADDRESSES_MAX} addresses are allowed, got {len(addresses)}")
    return addresses


class DurationType(click.ParamType[float]):
    """A Click parameter type for a positive duration with a unit, such as `250ms`."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the duration in seconds."""
        if isinstance(value, float | int):
            return float(value)
        match = _DURATION.fullmatch(value.strip())
        if match is None or not float(match[1]):
            self.fail(f"{value!r} is not a duration; expected a positive value such as 250ms, 1s or 2m", param, ctx)
        return float(match[1]) * _UNITS[match[2]]


class StalenessType(DurationType):
    """A Click parameter type for a staleness bound: a duration, `0` or `any`."""

    name = "age"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the bound in milliseconds, or `ANY_STALENESS` for `any`."""
        if isinstance(value, int):
            return value
        if value.strip() in ("0", "any"):
            return 0 if value.strip() == "0" else ANY_STALENESS
        return math.ceil(super().convert(value, param, ctx) * 1000)


def prompt_for_identity(certs: Path, user: str) -> Identity:
    """Prompt for a user's password and derive a token identity from it.

    Raises:
        IdentityError: The name is invalid, or the CA certificate cannot be loaded from `certs`.
    """
    check_user_name(user)
    cluster = make_token_identity(certs, user).credentials.principal.cluster
    return make_token_identity(certs, *derive_login_tokens(cluster, user, prompt_password("Password")))


def shared_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the shared options to a Click command. They are accepted both before and after a subcommand."""
    defaults = Timeouts()
    options: list[Callable[[Function], Function]] = [
        click.option("--endpoints", metavar="HOST:PORT,…", help="Addresses of the nodes.  [env: PAXOS_ENDPOINTS]"),
        click.option(
            "--node",
            type=int,
            metavar="ID",
            help="The node to contact first. A follower redirects the client to the leader.",
        ),
        click.option(
            "-c",
            "--config",
            type=UserPath(),
            help=f"Cluster configuration file. Default: {DEFAULT_CONFIG_HELP}.  [env: PAXOS_CONFIG]",
        ),
        click.option(
            "--cluster",
            help=f"Name of the cluster, with --endpoints. Default: from the configuration, or {DEFAULT_CLUSTER}.  "
            "[env: PAXOS_CLUSTER]",
        ),
        click.option(
            "--identity",
            metavar="FILE",
            help="Certificate file (with its key in the same directory) or token file. Default: from certs/ next to "
            "the configuration.  [env: PAXOS_IDENTITY]",
        ),
        click.option(
            "--plaintext",
            is_flag=True,
            default=None,
            help="Connect to --endpoints without TLS.  [env: PAXOS_PLAINTEXT]",
        ),
        click.option(
            "--forward",
            is_flag=True,
            default=None,
            help="Have followers forward requests, without trying redirects first.  [env: PAXOS_FORWARD]",
        ),
        click.option("--user", metavar="NAME", help="User name for password authentication."),
        output_options("Output format. Default: table.  [env: PAXOS_OUTPUT]"),
        click.option(
            "-v",
            "--verbose",
            is_flag=True,
            default=None,
            help="Show redirects, reconnections and the node that serves the requests.",
        ),
        click.option("--manual", is_flag=True, default=None, hidden=True),  # The default without a command.
        click.option(
            "--timeout",
            type=DurationType(),
            help=f"Request timeout, including retries. Default: {defaults.request_s:g}s.  [env: PAXOS_TIMEOUT]",
        ),
        click.option(
            "--dial-timeout",
            type=DurationType(),
            help=f"Timeout for connecting to a node. Default: {defaults.dial_s * 1000:g}ms.",
        ),
        click.option(
            "--read-timeout",
            type=DurationType(),
            help=f"Timeout for an unresponsive node. Default: {defaults.read_s:g}s.",
        ),
        click.option(
            "--write-timeout",
            type=DurationType(),
            help=f"Timeout for blocked writes. Default: {defaults.write_s:g}s.",
        ),
        click.option(
            "--max-staleness",
            type=StalenessType(),
            help=(
                "Let any node serve reads that are at most this stale, such as 250ms, 1s or any. With 0, "
                "reads stay linearizable.  [env: PAXOS_MAX_STALENESS]"
            ),
        ),
        click.option(
            "--loss",
            type=FractionRange(0, LOSS_MAX),
            help="Fraction of messages to drop for testing, such as 0.05.",
        ),
    ]
    for option in reversed(options):
        function = option(function)
    return function


class ClientSettings:
    """The shared options. Subcommand options override top-level options, which override the environment."""

    def __init__(self) -> None:
        self._options: dict[str, Any] = {}
        self._application = ""
        self._find_config = cache(_find_config)  # Print its notices only once.
        self._read_source = cache(read_source)  # A pipe can be read only once.

    def update(self, options: dict[str, Any]) -> None:
        """Merge one command's options, ignoring those that are unset."""
        self._options |= {name: value for name, value in options.items() if value is not None}

    @property
    def is_json(self) -> bool:
        """Whether results are printed as JSON."""
        output = self._get_option("output", click.Choice(["table", "json"])) or "table"
        return bool(output == "json")

    @property
    def is_verbose(self) -> bool:
        """Whether to report every redirect and reconnection."""
        return "verbose" in self._options

    @property
    def is_manual(self) -> bool:
        """Whether manual mode was requested explicitly."""
        return "manual" in self._options

    @property
    def node(self) -> int | None:
        """The ID of the node to contact first, if any."""
        return self._options.get("node")

    @property
    def loss(self) -> float:
        """The fraction of messages to drop."""
        return float(self._get_option("loss", FractionRange(0, LOSS_MAX)) or 0.0)

    @property
    def max_staleness_ms(self) -> int | None:
        """The staleness bound for reads, or None to read from the leader."""
        value: int | None = self._get_option("max_staleness", StalenessType())
        return value

    @property
    def forward(self) -> bool:
        """Whether to use forwarding even if the leader is reachable."""
        return bool(self._get_option("forward", click.BOOL))

    def get_timeouts(self) -> Timeouts:
        """Return the configured timeouts, using the defaults for those that are unset."""
        defaults = Timeouts()
        param_type = DurationType()
        return Timeouts(
            dial_s=self._get_option("dial_timeout", param_type) or defaults.dial_s,
            read_s=self._get_option("read_timeout", param_type) or defaults.read_s,
            write_s=self._get_option("write_timeout", param_type) or defaults.write_s,
            request_s=self._get_option("timeout", param_type) or defaults.request_s,
        )

    def resolve_target(self, application: str) -> ClusterTarget:
        """Determine the cluster to connect to.

        `--endpoints` overrides the addresses in `--config`, and either overrides the environment.

        Raises:
            click.UsageError: No cluster was specified or found, or its configuration is invalid.
        """
        self._application = application
        if endpoints := self._get_endpoints():
            if self.node is not None:
                raise click.UsageError("--node and --endpoints are mutually exclusive")
            return self._target_from_endpoints(endpoints, application)
        if path := self.find_target_file(application):
            return self._target_from_file(path, application)
        raise click.UsageError(
            f"{CONFIG_NOT_FOUND}. Pass --config FILE or --endpoints host:port,host:port, "
            "set PAXOS_CONFIG or PAXOS_ENDPOINTS, or start a local cluster: "
            f"paxoscluster up --application {application}"
        )

    def find_target_file(self, application: str) -> Path | None:
        """Return the configuration that describes the cluster, or None if only its addresses are known."""
        return None if self._get_endpoints() else self._find_config(self._options.get("config"), application)

    @property
    def identity_path(self) -> str | None:
        """The certificate or token file that `--identity` or `PAXOS_IDENTITY` names."""
        path: str | None = self._get_option("identity")
        return path

    @cached_property
    def identity(self) -> Identity | None:
        """The client's credentials, or None for plaintext connections.

        The first access prints a warning to stderr if the certificate expires soon.

        Raises:
            click.UsageError: The credentials are missing or invalid.
        """
        identity_path = self.identity_path
        if self._get_endpoints() and self._is_plaintext():
            return None
        config = self._find_config(self._options.get("config"), self._application)
        if config is None and not identity_path and not os.environ.get("PAXOS_TOKEN"):
            raise click.UsageError(
                "--endpoints requires --identity FILE, or --plaintext if the cluster does not use TLS"
            )
        try:
            certs = Path(CERT_DIR_NAME) if config is None else make_target(self._read_source(config)).certs
            if certs is None:
                return None
            user = self._options.get("user")
            identity = load_client_identity(certs, identity_path) if user is None else prompt_for_identity(certs, user)
        except (FileError, IdentityError) as error:
            raise click.UsageError(str(error)) from error
        return identity

    def _is_plaintext(self) -> bool:
        """Return `--plaintext`, or `PAXOS_PLAINTEXT` unless `--identity` overrides it."""
        if "identity" not in self._options:
            return bool(self._get_option("plaintext", click.BOOL))
        if self._options.get("plaintext"):
            raise click.UsageError("--identity and --plaintext are mutually exclusive")
        return False

    def _get_endpoints(self) -> str | None:
        """Return `--endpoints`, or `PAXOS_ENDPOINTS` unless `--config` or `--node` overrides it."""
        uses_file = "config" in self._options or "node" in self._options
        return self._options.get("endpoints") or (None if uses_file else os.environ.get("PAXOS_ENDPOINTS"))

    def _target_from_endpoints(self, endpoints: str, application: str) -> ClusterTarget:
        try:
            addresses = parse_addresses(endpoints)
        except ValueError as error:
            raise click.UsageError(f"--endpoints: {error}") from error
        return ClusterTarget(self._get_option("cluster") or self._find_cluster_name(), application, addresses)

    def _find_cluster_name(self) -> str:
        """Return the name in the configuration that accompanies `--endpoints`, or the default name.

        With `--plaintext`, no credentials are needed, so a configuration counts only if the user has named it.
        """
        path = self._options.get("config")
        if path or os.environ.get("PAXOS_CONFIG") or not self._is_plaintext():
            path = self._find_config(path, self._application)
        with suppress(FileError):  # If the file is needed, `identity` reports the error.
            if path is not None:
                return make_target(self._read_source(path)).cluster
        return DEFAULT_CLUSTER

    def _target_from_file(self, path: Path, application: str) -> ClusterTarget:
        try:
            target = make_target(self._read_source(path), self.node)
        except FileError as error:
            raise click.UsageError(str(error)) from error
        if target.application != application:
            program = APPLICATIONS[target.application].program
            raise click.UsageError(
                f"{path}: this cluster runs {target.application}; use {program}, or start another "
                f"cluster: paxoscluster up --application {APPLICATIONS[application].relative_spec}"
            )
        return target

    def _get_option(self, name: str, param_type: click.ParamType[Any] | None = None) -> Any:
        value = self._options.get(name)
        if value is None:
            variable = f"PAXOS_{name.upper()}"
            value = os.environ.get(variable) or None
            if value is not None and param_type is not None:
                try:
                    value = param_type.convert(value, None, None)
                except click.BadParameter as error:
                    raise click.UsageError(f"{variable}: {error.message}") from error
        return value


def _find_config(explicit: str | os.PathLike[str] | None, application: str) -> Path | None:
    context = click.get_current_context(silent=True)
    is_destructive = context is not None and context.command.name in DESTRUCTIVE_COMMANDS
    try:
        return find_config(explicit, application, may_guess=not is_destructive)
    except AmbiguousClusterError as error:
        raise click.UsageError(str(error)) from None
