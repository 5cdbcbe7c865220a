"""Options, exit codes and output helpers shared by the `paxosctl` commands."""

import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from functools import wraps
from pathlib import Path
from typing import Any, Final, NoReturn

import click
import msgspec
lazy from rich.text import Text

from paxos_twisted.common.click_support import output_options
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.parsing import parse_duration
from paxos_twisted.common.types import NodeId
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, DEFAULT_CONFIG_HELP, AmbiguousClusterError, find_config
lazy from paxos_twisted.admin.admin_client import (
    AdminClient,
    CallerIdentity,
    NodeError,
    NodeRejectedError,
    describe_errors,
    make_admin_clients,
    make_caller_identity,
)
lazy from paxos_twisted.admin.consistency_check import Statuses
lazy from paxos_twisted.admin.schemas import MemberStatus, NodeStatus
lazy from paxos_twisted.common.address import parse_address
lazy from paxos_twisted.common.console import make_console
lazy from paxos_twisted.config.config import Config, ConfigError, load

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_VIOLATION: Final = 3
EXIT_UNKNOWN: Final = 4

RETRY_TIMEOUT_S = 10.0
"""Time to keep retrying a request. It is much longer than a leader election."""

RETRY_DELAY_S = 0.1

EXIT_CODES_HELP: Final = """\b
Exit codes:
  0    success
  1    the operation failed or was rejected
  2    invalid arguments or configuration
  3    consistency violation
  4    node unreachable, timeout, or cluster unavailable
  5    cannot write output
  130  interrupted
"""

READ_ONLY_COMMANDS: Final = frozenset({
    "archive", "audit", "backup", "events", "export", "export-recording", "leader", "list", "locks", "log",
    "metrics", "monitoring", "prometheus-sd", "show", "status", "trace", "ui", "verify", "watch",
})  # fmt: skip
"""The commands of `paxosctl` and `paxoscluster` that may pick one of two clusters. All others ask which is meant."""


class DurationType(click.ParamType[float]):
    """A Click parameter type for durations such as 250ms."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Convert a duration to seconds."""
        if isinstance(value, float):
            return value
        try:
            return parse_duration(value) / 1000
        except ValueError as error:
            self.fail(str(error), param, ctx)


def global_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add --config, --output and --timeout, which are accepted before or after the command name."""
    for option in (
        click.option(
            "--timeout", type=DurationType(), help=f"Request timeout per node. Default: {ADMIN_TIMEOUT_S:g}s."
        ),
        output_options("Output format. Default: table."),
        click.option(
            "--config",
            "-c",
            type=UserPath(),
            help=f"Cluster configuration file. Default: {DEFAULT_CONFIG_HELP}.  [env: PAXOS_CONFIG]",
        ),
    ):
        function = option(function)
    return function


def pass_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the global options to a command and pass them as its first argument."""

    @wraps(command)
    def wrapper(
        options: GlobalOptions, /, config: Path | None, output: str | None, timeout: float | None, **kwargs: Any
    ) -> None:
        command(options.update(config, output, timeout), **kwargs)

    return global_options(click.pass_obj(wrapper))


class GlobalOptions:
    """Options common to all commands. Values after the command name override those before it."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}
        self._configs: dict[Path, Config] = {}
        self._callers: dict[Path, CallerIdentity | None] = {}

    def update(self, config: Path | None, output: str | None, timeout: float | None) -> GlobalOptions:
        """Merge in the options that are not None, and return self."""
        values = {"config": config, "output": output, "timeout": timeout}
        self._values |= {name: value for name, value in values.items() if value is not None}
        return self

    @property
    def is_json(self) -> bool:
        """Whether results are printed as JSON."""
        return bool((self._values.get("output") or os.environ.get("PAXOS_OUTPUT")) == "json")

    @property
    def timeout_s(self) -> float:
        """The request timeout per node."""
        return float(self._values.get("timeout", ADMIN_TIMEOUT_S))

    def config_path(self) -> Path:
        """Return the path of the cluster configuration.

        Raises:
            click.UsageError: No configuration was specified or found, or the command could change the wrong cluster.
        """
        context = click.get_current_context(silent=True)
        may_guess = context is not None and context.command.name in READ_ONLY_COMMANDS
        try:
            path = find_config(self._values.get("config"), may_guess=may_guess)
        except AmbiguousClusterError as error:
            raise click.UsageError(str(error)) from None
        if path is not None:
            return path
        raise click.UsageError(
            f"{CONFIG_NOT_FOUND}. Pass --config FILE, set PAXOS_CONFIG, or start a local cluster: paxoscluster up"
        )

    def config(self) -> Config:
        """Load the cluster configuration, or exit if it is invalid."""
        path = self.config_path()
        if path not in self._configs:  # A pipe can be read only once.
            self._configs[path] = load_or_exit(path)
        return self._configs[path]

    def caller(self, config: Config) -> CallerIdentity | None:
        """Return the user's identity. All clients share it, so a renewal cannot break one that is created later."""
        return self._callers.setdefault(config.cert_dir, make_caller_identity(config))

    def apis(self, config: Config) -> dict[NodeId, AdminClient]:
        """Return an admin client for each configured node."""
        return make_admin_clients(config, self.timeout_s, self.caller(config))

    def api(self, config: Config, member: MemberStatus) -> AdminClient:
        """Return an admin client for a member, which need not be in the configuration."""
        http = parse_address(member.http) if member.http else None
        return AdminClient(NodeId(member.node), http, self.timeout_s, self.caller(config), config.tunnel)

    def member_apis(self, config: Config, members: list[MemberStatus], statuses: Statuses) -> dict[NodeId, AdminClient]:
        """Return an admin client for each member. One that has moved is reached at the address in its status."""
        apis = {}
        for member in members:
            status = statuses.get(node := NodeId(member.node))
            http = status.http if isinstance(status, NodeStatus) and status.storage_id == member.storage_id else ""
            apis[node] = self.api(config, MemberStatus(node, "", http or member.http))
        return apis


def load_or_exit(path: Path) -> Config:
    """Load a configuration, or print its errors and exit."""
    try:
        return load(path)
    except ConfigError as error:
        exit_with_problems(error)


def exit_with_problems(error: ConfigError) -> NoReturn:
    """Print each configuration error to stderr and exit with `EXIT_USAGE`."""
    for problem in error.problems:
        click.echo(problem, err=True)
    raise SystemExit(EXIT_USAGE)


def select_nodes(config: Config, selector: str) -> list[NodeId]:
    """Resolve a NODE argument, which is a node ID or "all".

    Raises:
        click.UsageError: The node is not in the configuration.
    """
    if selector == "all":
        return list(config.members)
    if selector.isdecimal() and int(selector) in config.members:
        return [NodeId(int(selector))]
    ids = ", ".join(map(str, config.members))
    raise click.UsageError(f"Unknown node {selector!r}; expected {ids} or all.")


def fail(text: str, code: int = EXIT_FAILED) -> NoReturn:
    """Print an error to stderr, in red on a terminal, and exit with `code`."""
    color = sys.stderr.isatty() and not os.environ.get("NO_COLOR")
    click.echo(click.style(text, fg="red") if color else text, err=True)
    raise SystemExit(code)


def print_json(value: Any) -> None:
    """Print a value as JSON, encoding each `NodeError` as `{"error": message}`."""

    def encode_fallback(obj: Any) -> Any:
        return {"error": str(obj)} if isinstance(obj, NodeError) else str(obj)

    text = msgspec.json.encode(value, enc_hook=encode_fallback)
    click.echo(json.dumps(json.loads(text), indent=2, ensure_ascii=False))


def exit_with_results(
    results: Mapping[NodeId, Any | NodeError], format_result: Callable[[Any], str], *, is_json: bool
) -> NoReturn:
    """Print each node's result and exit, with status 0 only if all nodes succeeded."""
    if is_json:
        print_json({str(node): result for node, result in results.items()})
    else:
        console = make_console()
        for node, result in results.items():
            if isinstance(result, NodeError):
                console.print(Text.assemble(("✗", "red"), f" node {node}: ", (str(result), "red")))
            else:
                console.print(Text.assemble(("✓", "green"), f" node {node}: {format_result(result)}"))
    raise SystemExit(EXIT_FAILED if any(isinstance(result, NodeError) for result in results.values()) else EXIT_OK)


class ReachabilityNotices:
    """Notices on stderr for a polling command: one per new reason why a node fails, and one at its return."""

    def __init__(self) -> None:
        self._reasons: dict[NodeId, str] = {}

    def update(self, node: NodeId, error: NodeError | None) -> None:
        """Record the outcome of a request to a node."""
        reason = str(error or "")
        if reason != self._reasons.get(node, ""):
            self._reasons[node] = reason
            click.echo(f"node {node}: {reason or 'reachable again'}", err=True)


def post_to_any_node(
    apis: list[AdminClient], action: str, request: dict[str, Any], explain: Callable[[NodeError], str] = str
) -> Any:
    """Try each node until one accepts an admin request, which must be idempotent. `explain` words a refusal."""
    deadline = time.monotonic() + RETRY_TIMEOUT_S
    is_in_doubt = False
    while True:
        errors = {}
        for api in apis:
            try:
                return api.post(action, request)
            except NodeError as error:
                if isinstance(error, NodeRejectedError) and error.code < 409:  # The error is permanent.
                    if is_in_doubt:
                        fail(f"{explain(error)}; an earlier attempt may have been applied", EXIT_UNKNOWN)
                    fail(explain(error))
                is_in_doubt |= error.may_be_applied and bool(request)  # An empty request only reads.
                errors[api.node] = error
        if time.monotonic() >= deadline:
            fail(describe_errors(errors), EXIT_UNKNOWN)
        time.sleep(RETRY_DELAY_S)
        if is_in_doubt:  # On distant links, a proposal can take longer than the timeout.
            apis = [api.with_timeout(max(api.timeout_s, min(2 * api.timeout_s, RETRY_TIMEOUT_S))) for api in apis]
