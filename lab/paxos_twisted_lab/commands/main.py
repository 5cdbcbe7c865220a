"""The `paxoscluster` entry point, and its commands for managing a local cluster."""

import shlex
import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import FrameType
from typing import Any, Final, NoReturn

import click
lazy from rich.console import Console, Group
lazy from rich.live import Live
lazy from rich.text import Text

from paxos_twisted import __version__
from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.cli.click_group import ProgramGroup
from paxos_twisted.cli.command_line import EXIT_CODES_HELP, EXIT_FAILED, EXIT_OK, EXIT_UNKNOWN, fail
from paxos_twisted.cli.engine_option import new_engine_option
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.types import NodeId
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.option_aliases import OptionAlias, expand_aliases
from paxos_twisted_lab.commands.command_line import directory_option, f_option
lazy from paxos_twisted.admin.consistency_check import LEADERLESS_ENGINES, is_available
lazy from paxos_twisted.apps.registry import APPLICATIONS
lazy from paxos_twisted.cli.tables import render_cluster_status
lazy from paxos_twisted.cli.watch import TracePrinter, make_live_merger
lazy from paxos_twisted.common.console import make_console
lazy from paxos_twisted.config.config import Config, ConfigError, load
lazy from paxos_twisted.config.discovery import LOCAL_DIRECTORY
lazy from paxos_twisted.config.render import ServiceKeys, choose_engine
lazy from paxos_twisted.security.certificates import IdentityError
lazy from paxos_twisted_lab.local.cluster import (
    CONFIG_FILE,
    EXITED,
    PAUSED,
    RUNNING,
    ClusterError,
    LocalCluster,
    has_cluster,
)
lazy from paxos_twisted_lab.local.ports import are_free
lazy from paxos_twisted_lab.roles.handler_checks import check_handlers
lazy from paxos_twisted_lab.roles.loader import RoleError
lazy from paxos_twisted_lab.user_code.script import read_script

REFRESH_INTERVAL_S: Final = 0.25

COMMANDS_BY_MODULE: Final = {
    "app_experiments": {
        "auction": "Run the auction with standby servers while killing the leader.",
        "auction-steps": "Run the twelve steps of the auction with a leader queue, on two servers.",
        "chat": "Run a chat workload and compare the nodes' logs.",
        "chat-tests": "Run the five experiments of the chat assignment.",
    },
    "auction_server": {
        "auction-server": "Run one more server of the auction assignments.",
    },
    "ui": {
        "ui": "Serve a web UI for observing and testing the cluster.",
    },
    "experiments": {
        "demo": "Kill the leader under load and verify that no data is lost.",
        "epaxos-examples": "Run the three examples from the EPaxos assignment.",
        "experiment": "Run a custom experiment script.",
        "failover": "Measure the client outage caused by a fault.",
        "soak": "Inject random faults under load and check correctness.",
    },
}
"""Commands and their summaries, by defining module. Importing these modules is slower than starting a node."""

LAZY_COMMANDS: Final = {
    name: (f"{__package__}.{module}:{name.replace('-', '_')}", summary)
    for module, summaries in COMMANDS_BY_MODULE.items()
    for name, summary in summaries.items()
}

OPTION_ALIASES: Final = {
    "-c": OptionAlias("--config"),
    "-loss": OptionAlias("--loss"),
    "-timeout": OptionAlias("--timeout", unit="s"),
    "-skip_slots": OptionAlias("--skip-slots"),
    "-client_n": OptionAlias("--clients"),
    "-port": OptionAlias("--port"),
}
"""Option aliases that match the spelling in the chat and auction assignments."""


@click.group(
    cls=ProgramGroup,
    program="paxoscluster",
    lazy_commands=LAZY_COMMANDS,
    hints={
        "start|create|run": "To start a cluster, run: paxoscluster up",
        "stop|destroy": "To stop a cluster, run: paxoscluster down",
        "partition|heal|fault": 'To isolate node 3, run: paxosctl fault 3 set "3<->* partition". To heal it, run: '
        "paxosctl fault 3 clear",
        "leader|log|verify|watch|events|metrics|member": "Did you mean: paxosctl {}",
        "-n|--nodes|--size|--servers|--replicas": "Where the size can be chosen, a cluster has 2f+1 nodes: "
        "`paxoscluster up -f 2` starts five.",
    },
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXIT_CODES_HELP,
)
@click.version_option(__version__, "-V", "--version", prog_name="paxoscluster")
def cli() -> None:
    """Run a local cluster and inject faults into it.

    \b
      paxoscluster demo                   demonstrate a leader failover
      paxoscluster up                     run a cluster until Ctrl-C
      paxoscluster ui                     open the web UI
      bankclient                          connect from another terminal
      paxoscluster kill leader            crash the leader

    \b
    Related programs:
      bankclient, kvclient, chatclient, auctionclient    application clients
      paxosclient    client for custom applications
      paxosctl       inspect and administer a cluster
      paxosnode      run a single node
      paxossim       simulate clusters in virtual time
    """  # noqa: D301 - Click needs the backspace character


@standard_streams()
def main() -> None:
    """Run the `paxoscluster` console script."""
    try:
        cli.main(expand_aliases(sys.argv[1:], OPTION_ALIASES), prog_name="paxoscluster")
    except SystemExit:  # Every run ends this way, and matching it against the classes below would import them.
        raise
    except (ClusterError, IdentityError, OSError) as error:
        fail(str(error))
    except ConfigError as error:
        fail("\n".join(error.problems), 2)


# Cluster management commands


@cli.command()
@f_option
@directory_option
@new_engine_option
@application_option
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65_000),
    envvar="PAXOS_BASE_PORT",
    default=7100,
    show_default=True,
    help="Base port for a new cluster. If they are free, node i uses this port + i, and + 100 + i for HTTP.",
)
@click.option(
    "--roles",
    "roles_file",
    type=UserPath(exists=True, dir_okay=False),
    help="Python file with a custom Multi-Paxos acceptor, learner or proposer. See `paxossim skeleton`.",
)
@click.option("--fresh", is_flag=True, help="Stop the cluster and delete its data first, for example after an edit.")
@click.option("--detach", is_flag=True, help="Run in the background. `down` stops the nodes.")
@click.option("--watch", "show_trace", is_flag=True, help="Trace peer messages, like `paxosctl watch`.")
def up(directory: Path, roles_file: Path | None, fresh: bool, detach: bool, show_trace: bool, **options: Any) -> None:
    """Start a cluster, creating it if necessary.

    Data persists between runs. Without --dir, a cluster with a different application, engine or size gets its own
    directory, such as clusters/kv.
    """
    directory = _choose_directory(directory, options)
    if roles_file is not None:
        config_path = directory / CONFIG_FILE
        _check_roles(roles_file, load(config_path).shared.engine if has_cluster(directory) else _choose_engine(options))
    cluster = _open_or_create(directory, die_with_parent=not detach, **options)
    if fresh:
        cluster.erase()
    cluster.refresh_certificates()
    running = cluster.alive()
    if running:
        raise ClusterError(
            f"nodes {_format_nodes(running)} of {directory} are already running; to stop them, run: "
            f"paxoscluster down --dir {directory}"
        )
    _check_ports(cluster)
    console = make_console()
    cluster.use_roles(roles_file)
    cluster.start()
    if detach:
        _print_when_available(cluster, console)
        _print_etcd_examples(cluster.config, console)
        console.print(_build_hints(cluster, directory, "down"))
        return
    with cluster:
        _supervise(cluster, directory, console, show_trace=show_trace)


def _choose_engine(options: Mapping[str, Any]) -> str:
    keys = ServiceKeys(engine=options["engine"], application=options["application"], profile=options["profile"])
    return choose_engine(keys)


def _check_roles(roles_file: Path, engine: str) -> None:
    """Fail unless the custom roles pass the handler checks, since a wrong role could damage the cluster's data."""
    if engine != "multipaxos":
        raise click.UsageError(f"--roles requires the multipaxos engine, not {engine}.")
    if not roles_file.is_file():
        raise click.UsageError(f"--roles requires a regular file, because each node reads {roles_file} when it starts.")
    try:
        verdicts = list(check_handlers(read_script(roles_file)))
    except (FileError, RoleError) as error:
        raise click.UsageError(str(error)) from None
    if failures := [verdict.text for verdict in verdicts if not verdict.has_passed]:
        raise ClusterError("\n".join([f"{roles_file} is not ready to run a cluster:", *failures]))
    if any(verdict.warnings for verdict in verdicts):
        click.echo(
            f"warning: the roles differ harmlessly from the skeleton; see: paxossim --roles {roles_file}", err=True
        )
    click.echo(f"Using {', '.join(verdict.name for verdict in verdicts)} from {roles_file}.")


def _check_ports(cluster: LocalCluster) -> None:
    """Fail if the ports of a majority of nodes are in use, since another cluster could be mistaken for this one."""
    conflicting = [
        node.id
        for node in cluster.config.nodes
        if any(address and not are_free([address.port]) for address in (node.address, node.http, node.etcd))
    ]
    if len(conflicting) > len(cluster.members) // 2:
        raise ClusterError(
            f"the ports of nodes {_format_nodes(conflicting)} are in use, possibly by another cluster; stop it, or "
            f"change the ports in {cluster.config_path}"
        )


def _choose_directory(directory: Path, options: Mapping[str, Any]) -> Path:
    """Return `directory`, or a sibling if it is the default and holds a cluster with different options."""
    is_explicit = (
        click.get_current_context().get_parameter_source("directory") is not click.core.ParameterSource.DEFAULT
    )
    if is_explicit or not has_cluster(directory) or _matches_options(load(directory / CONFIG_FILE), options):
        return directory
    labels = options["engine"], options["profile"], f"{2 * options['f'] + 1}-nodes"
    suffixes = [label for label in labels if label not in (None, "multipaxos", "default", "3-nodes")]
    if (options["application"], *labels[:2]) == ("auction", "multipaxos", "lab"):
        suffixes.insert(0, "multipaxos")  # It is not the default engine of that profile.
    return directory.with_name("-".join([options["application"], *suffixes]))


def _matches_options(config: Config, options: Mapping[str, Any]) -> bool:
    """Return whether `config` matches the options that were given on the command line."""
    source = click.get_current_context().get_parameter_source
    actual = {
        "f": (len(config.members) - 1) // 2,
        "engine": config.shared.engine,
        "application": config.shared.application,
        "profile": config.profile,
    }
    return all(
        options[name] == actual[name] for name in actual if source(name) is click.core.ParameterSource.COMMANDLINE
    )


def _open_or_create(directory: Path, *, die_with_parent: bool, **options: Any) -> LocalCluster:
    source = click.get_current_context().get_parameter_source
    if not has_cluster(directory):
        if source("base_port") is not click.core.ParameterSource.COMMANDLINE:
            # Avoid the ports of sibling clusters, even stopped ones.
            options["base_port"] += 10 * len(list(directory.parent.glob(f"*/{CONFIG_FILE}")))
        return LocalCluster.create(directory, die_with_parent=die_with_parent, **options)
    config = load(directory / CONFIG_FILE)
    cluster = LocalCluster(directory, die_with_parent=die_with_parent)
    shared = cluster.config.shared
    if not _matches_options(config, options):
        raise ClusterError(
            f"{directory} contains a cluster of {len(cluster.members)} nodes with engine {shared.engine}, application "
            f"{shared.application} and profile {config.profile}. Use --dir to create a different cluster"
        )
    cluster.initialize_if_new()
    return cluster


class _ShutdownRequested(BaseException):
    """A signal requested shutdown."""


def _print_when_available(cluster: LocalCluster, console: Console) -> None:
    """Wait until the cluster is available, tolerating a minority of failed nodes, and print the node table."""
    cluster.wait_ready(max_failures=(len(cluster.members) - 1) // 2)
    _warn_of_failures(cluster, console)
    console.print(render_cluster_status(cluster.config.shared.cluster, cluster.wait_available(), _get_states(cluster)))


def _warn_of_failures(cluster: LocalCluster, console: Console) -> None:
    """Warn about nodes that exited with an error. On a terminal, use `console` to keep its live table intact."""
    for text in cluster.take_failures():
        destination = console if console.is_terminal else make_console(stderr=True)
        destination.print(Text(f"warning: {text}", "yellow"), soft_wrap=True)


def _supervise(cluster: LocalCluster, directory: Path, console: Console, *, show_trace: bool) -> None:
    """Display the node table or message trace until a signal arrives or another command stops the cluster."""

    def stop(_signum: int, _frame: FrameType | None) -> NoReturn:
        raise _ShutdownRequested

    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signum, stop)
    name = cluster.config.shared.cluster
    hints = _build_hints(cluster, directory, "")
    screen = TracePrinter(cluster.members, names_replicas=True, is_live=True, console=console)
    traces = make_live_merger(cluster.apis, screen)
    try:
        if show_trace or not console.is_terminal:
            _print_when_available(cluster, console)
            console.print(hints)
        _print_etcd_examples(cluster.config, console)  # Text in the live display would be hard to select.
        with Live(console=console, auto_refresh=False, transient=True) as live:
            while cluster.is_supervisor():
                cluster.start_requested()
                _warn_of_failures(cluster, console)
                if show_trace:
                    screen.show(traces.poll())
                elif console.is_terminal:
                    nodes = render_cluster_status(name, cluster.statuses(), _get_states(cluster))
                    live.update(Group(nodes, hints), refresh=True)
                time.sleep(REFRESH_INTERVAL_S)
        console.print(Text("the cluster was stopped by another command", "dim"))
    except _ShutdownRequested:
        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(signum, signal.SIG_DFL)  # A second Ctrl-C kills this process and its nodes.
        console.print(Text("stopping ...", "dim"))
        killed = cluster.stop(*cluster.owned_nodes())
        console.print(Text(f"killed: nodes {_format_nodes(killed)}" if killed else "all nodes have stopped", "dim"))


@cli.command()
@directory_option
def status(directory: Path) -> None:
    """Show the status of each node.

    The exit code is 4 if the cluster is unavailable.
    """
    cluster = LocalCluster(directory)
    statuses = cluster.statuses()
    make_console().print(render_cluster_status(cluster.config.shared.cluster, statuses, _get_states(cluster)))
    raise SystemExit(EXIT_OK if is_available(statuses.values()) else EXIT_UNKNOWN)


@cli.command()
@click.argument("nodes", nargs=-1, required=True, metavar="ID|leader|all …")
@directory_option
def kill(nodes: tuple[str, ...], directory: Path) -> None:
    """Crash nodes with SIGKILL."""
    cluster = LocalCluster(directory)
    _print_result("killed", cluster.kill(*_resolve_nodes(cluster, nodes)))
    _print_undo_hint("restart", directory)


@cli.command()
@click.argument("nodes", nargs=-1, required=True, metavar="ID|leader|all …")
@directory_option
def pause(nodes: tuple[str, ...], directory: Path) -> None:
    """Suspend nodes with SIGSTOP.

    Their connections stay open. Use `resume` to undo this.
    """
    cluster = LocalCluster(directory)
    _print_result("paused", cluster.pause(*_resolve_nodes(cluster, nodes)))
    _print_undo_hint("resume", directory)


@cli.command()
@click.argument("nodes", nargs=-1, metavar="[ID|all] …")
@directory_option
def resume(nodes: tuple[str, ...], directory: Path) -> None:
    """Resume paused nodes (all by default)."""
    cluster = LocalCluster(directory)
    paused = [node for node in _resolve_nodes(cluster, nodes or ("all",)) if cluster.state(node) == PAUSED]
    _print_result("resumed", cluster.resume(*paused))


@cli.command()
@click.argument("nodes", nargs=-1, metavar="[ID|leader|all] …")
@directory_option
@click.option("--kill", "is_crash", is_flag=True, help="Use kill -9 instead of a graceful shutdown.")
def restart(nodes: tuple[str, ...], directory: Path, is_crash: bool) -> None:
    """Restart the given nodes, or start all stopped nodes."""
    cluster = LocalCluster(directory, die_with_parent=False)
    selected = _resolve_nodes(cluster, nodes or ("all",))
    dead = [node for node in selected if cluster.state(node) == EXITED]
    running = [node for node in selected if node not in dead] if nodes else []
    if not dead and not running:
        click.echo("no node is down; specify the nodes to restart")
    if dead:
        _start(cluster, dead)
    for node in running:
        cluster.kill(node) if is_crash else cluster.stop(node)
        _start(cluster, [node])


def _start(cluster: LocalCluster, nodes: list[NodeId]) -> None:
    """Start nodes, and wait until they are ready if a quorum is running."""
    cluster.request_start(*nodes)
    for node in nodes:
        _wait_started(cluster, node)
    quorum = len(cluster.members) // 2 + 1
    has_quorum = list(_get_states(cluster).values()).count(RUNNING) >= quorum
    if has_quorum:
        cluster.wait_ready(*nodes)
    for node in nodes:
        if not has_quorum:
            cluster.wait_running(node)
        click.echo(f"node {node} restarted")
    if not has_quorum:
        click.echo(
            f"the cluster is unavailable until {quorum} of the {len(cluster.members)} nodes are running", err=True
        )


def _wait_started(cluster: LocalCluster, node: NodeId) -> None:
    """Wait for the node's process to appear, since a supervisor starts it asynchronously."""
    for _ in range(100):
        if cluster.state(node) != EXITED:
            return
        time.sleep(0.05)
    raise ClusterError(f"the foreground paxoscluster process did not start node {node}")


@cli.command()
@directory_option
def down(directory: Path) -> None:
    """Stop all nodes and keep their data."""
    cluster = LocalCluster(directory)
    running = cluster.alive()
    killed = cluster.stop(*cluster.members)
    cluster.disown()  # Do this last: the supervisor exits in response, which would kill any running nodes.
    if not running:
        click.echo("no nodes are running")
        return
    if len(killed) < len(running):
        _print_result("stopped", [node for node in running if node not in killed])
    if killed:
        _print_result("killed after the shutdown timeout", killed)
    _print_undo_hint("up", directory)


# Helpers


def _resolve_nodes(cluster: LocalCluster, selectors: tuple[str, ...]) -> list[NodeId]:
    """Resolve node IDs, "leader" and "all" to a list of distinct nodes."""
    nodes: list[NodeId] = []
    for selector in selectors:
        if selector == "all":
            nodes += cluster.members
        elif selector == "leader" and cluster.config.shared.engine in LEADERLESS_ENGINES:
            ids = ", ".join(map(str, cluster.members))
            raise click.UsageError(f"Engine {cluster.config.shared.engine} has no leader; specify a node: {ids}.")
        elif selector == "leader":
            if not cluster.alive():
                raise ClusterError(
                    f"no nodes are running; to start them, run: paxoscluster up --dir {cluster.directory}"
                )
            nodes.append(cluster.leader(5.0))
        elif selector.isdecimal() and int(selector) in cluster.members:
            nodes.append(NodeId(int(selector)))
        else:
            ids = ", ".join(map(str, cluster.members))
            raise click.UsageError(f"Unknown node {selector!r}; choose from {ids}, leader or all.")
    return list(dict.fromkeys(nodes))


def _get_states(cluster: LocalCluster) -> dict[NodeId, str]:
    return {node: cluster.state(node) for node in cluster.members}


def _print_result(action: str, nodes: list[NodeId]) -> None:
    if not nodes:
        fail(f"no node was {action}", EXIT_FAILED)
    click.echo(f"{action}: node{'s' * (len(nodes) > 1)} {_format_nodes(nodes)}")


def _print_undo_hint(command: str, directory: Path) -> None:
    """Print the command that undoes an action, if stderr is a terminal."""
    if sys.stderr.isatty():
        dir_option = "" if directory == Path(LOCAL_DIRECTORY) else f" --dir {directory}"
        click.echo(f"To undo this: paxoscluster {command}{dir_option}", err=True)


def _format_nodes(nodes: list[NodeId]) -> str:
    return ", ".join(map(str, nodes))


def _print_etcd_examples(config: Config, console: Console) -> None:
    """Print shell commands that use the cluster's etcd API, if it has one."""
    scheme = "https" if config.tls_enabled else "http"
    urls = [f"{scheme}://{node.etcd}" for node in config.nodes if node.etcd]
    if not urls:
        return
    files = {"cacert": "ca.crt", "cert": f"{OPERATOR}.crt", "key": f"{OPERATOR}.key"} if config.tls_enabled else {}
    settings = {"endpoints": ",".join(urls)} | {option: str(config.cert_dir / name) for option, name in files.items()}
    curl_options = "".join(f' --{option} "$ETCDCTL_{option.upper()}"' for option in files)
    commands = (
        *(f"export ETCDCTL_{option.upper()}={shlex.quote(value)}" for option, value in settings.items()),
        "etcdctl put foo bar",
        "etcdctl get foo",
        f"curl{curl_options} \\",
        "  " + shlex.join([f"{urls[0]}/v3/kv/range", "-d", '{"key": "Zm9v"}']),
    )
    console.print("\nTo use the etcd API, paste this into a shell (JSON keys and values are in base64):\n")
    console.print("".join(f"  {command}\n" for command in commands), soft_wrap=True, emoji=False)


def _build_hints(cluster: LocalCluster, directory: Path, stop_command: str) -> Text:
    """Suggest commands to run next. `stop_command` is the subcommand that stops the cluster, or "" for Ctrl-C."""
    shared = cluster.config.shared
    target = cluster.members[0] if shared.engine in LEADERLESS_ENGINES else "leader"
    is_default = directory == Path(LOCAL_DIRECTORY)
    dir_option = "" if is_default else f" --dir {directory}"
    config = "" if is_default else f" --config {directory / CONFIG_FILE}"
    # Clients discover these directories automatically.
    discoverable = [Path(LOCAL_DIRECTORY), Path(LOCAL_DIRECTORY).with_name(shared.application)]
    live = f"http://{cluster.apis[cluster.members[0]].address}/live"
    if cluster.config.tls_enabled and not cluster.config.http_anonymous_read:
        live = f"paxosctl ui{config}"
    lines = (
        f"{live}   (live view in a browser)",
        f"paxoscluster ui{dir_option}   (web UI with fault injection)",
        f"{APPLICATIONS[shared.application].program}{'' if directory in discoverable else config}",
        f"paxosctl watch{config}   (trace peer messages)",
        f"paxoscluster kill {target}{dir_option}   (undo with restart)",
        f"paxoscluster {stop_command}{dir_option}" if stop_command else "Press Ctrl-C to stop",
    )
    return Text("\n".join(f" {line}" for line in lines), "dim")
