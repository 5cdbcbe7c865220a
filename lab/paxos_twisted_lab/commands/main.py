"""The commands of `paxoscluster`: a whole cluster on this machine, to play with, to show, and to torture."""

import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import FrameType
from typing import Any, Final, NoReturn

import click
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from paxos_twisted import __version__
from paxos_twisted.admin.consistency_check import LEADERLESS, is_served
from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.click_group import Program
from paxos_twisted.cli.command_line import EXIT_CODES, EXIT_FAILED, EXIT_OK, EXIT_UNKNOWN, fail
from paxos_twisted.cli.tables import cluster_screen
from paxos_twisted.cli.watch import Screen, Stories
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.config.discovery import LOCAL_DIRECTORY
from paxos_twisted.config.option_aliases import Spelling, respell
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.security.identity import IdentityError
from paxos_twisted_lab.commands.command_line import directory_option, f_option
from paxos_twisted_lab.local.cluster import CONFIG, FROZEN, GONE, RUNNING, ClusterError, LocalCluster
from paxos_twisted_lab.local.ports import are_free

REFRESH_S: Final = 0.25

PLACES: Final = {
    "app_experiments": ("auction", "auction-steps", "chat", "chat-tests"),
    "maelstrom": ("judge",),
    "ui": ("page",),
    "experiments": ("course", "demo", "experiment", "failover", "soak"),
}
"""Where the other commands are. They take longer to load than the nodes to start."""

ELSEWHERE: Final = {
    name: f"{__package__}.{module}:{name.replace('-', '_')}" for module, names in PLACES.items() for name in names
}

SPELLINGS: Final = {
    "-c": Spelling("--config"),
    "-loss": Spelling("--loss"),
    "-timeout": Spelling("--timeout", unit="s"),
    "-skip_slots": Spelling("--skip-slots"),
    "-client_n": Spelling("--clients"),
}
"""Options of the all-in-one run as the chat's text writes them."""


@click.group(
    cls=Program,
    elsewhere=ELSEWHERE,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXIT_CODES,
)
@click.version_option(__version__, "-V", "--version", prog_name="paxoscluster")
def cli() -> None:
    """Run a cluster on this machine, and break it.

    \b
      paxoscluster demo                   watch a leader die
      paxoscluster up                     run a cluster until ctrl-C
      paxoscluster page                   watch it in a browser, and use it
      bankclient                          use it, from another terminal
      paxoscluster kill leader            ... and break it

    \b
    The other programs:
      bankclient, kvclient, chatclient, auctionclient    use an application
      paxosclient    use an application of your own
      paxosctl       inspect and control any cluster
      paxosnode      run one node, on a machine of your own
      paxossim       simulate clusters, in virtual time
    """


@standard_streams()
def main() -> None:
    """The console script."""
    try:
        cli.main(respell(sys.argv[1:], SPELLINGS), prog_name="paxoscluster")
    except (ClusterError, IdentityError, OSError) as error:
        fail(str(error))
    except ConfigError as error:
        fail("\n".join(error.problems), 2)


# A cluster to play with.


@cli.command()
@f_option
@directory_option
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65_000),
    envvar="PAXOS_BASE_PORT",
    default=7100,
    show_default=True,
    help="Ports of a new cluster: node i gets this + i, if they are free.",
)
@click.option("--detach", is_flag=True, help="Run in the background. `down` stops the nodes.")
@click.option("--watch", "is_watched", is_flag=True, help="Show the messages of the nodes, like `paxosctl watch`.")
def up(directory: Path, detach: bool, is_watched: bool, **about: Any) -> None:
    """Start a cluster, and keep its data for the next time.

    Without --dir, one with another application, engine or size lies beside the first one: clusters/kv.
    """
    directory = _place(directory, about)
    cluster = _made(directory, dies_with_us=not detach, **about)
    running = cluster.alive()
    if running:
        raise ClusterError(
            f"nodes {_listed(running)} of {directory} run already; this stops them: paxoscluster down --dir {directory}"
        )
    _check_ports(cluster)
    console = Console(markup=False, highlight=False)
    cluster.start()
    if detach:
        _show_served(cluster, console)
        console.print(_hints(cluster, directory, "down"))
        return
    with cluster:
        _run(cluster, directory, console, is_watched=is_watched)


def _check_ports(cluster: LocalCluster) -> None:
    """Another cluster at our ports would answer in place of ours. A node alone may fail, whoever has its port."""
    taken = [
        node.id
        for node in cluster.config.nodes
        if any(address and not are_free([address.port]) for address in (node.address, node.http))
    ]
    if len(taken) > len(cluster.members) // 2:
        raise ClusterError(
            f"the ports of nodes {_listed(taken)} are in use, maybe by another cluster: take that down, or change the "
            f"ports in {cluster.config_path}"
        )


def _place(directory: Path, about: Mapping[str, Any]) -> Path:
    """Where the cluster lies if nobody says that: the first one in LOCAL_DIRECTORY, others beside it."""
    is_named = click.get_current_context().get_parameter_source("directory") is not click.core.ParameterSource.DEFAULT
    if is_named or not (directory / CONFIG).exists() or _fits(load(directory / CONFIG), about):
        return directory
    usual = {option.name: option.default for option in up.params}
    words = {"engine": about["engine"], "profile": about["profile"], "f": f"{2 * about['f'] + 1}-nodes"}
    unusual = [word for name, word in words.items() if about[name] != usual[name]]
    return directory.with_name("-".join([about["application"], *unusual]))


def _fits(config: Config, about: Mapping[str, Any]) -> bool:
    """Whether a cluster is what the command line asks for."""
    source = click.get_current_context().get_parameter_source
    there = {
        "f": (len(config.members) - 1) // 2,
        "engine": config.shared.engine,
        "application": config.shared.application,
        "profile": config.profile,
    }
    return all(about[name] == there[name] for name in there if source(name) is click.core.ParameterSource.COMMANDLINE)


def _made(directory: Path, *, dies_with_us: bool, **about: Any) -> LocalCluster:
    source = click.get_current_context().get_parameter_source
    if not (directory / CONFIG).exists():
        if source("base_port") is not click.core.ParameterSource.COMMANDLINE:
            about["base_port"] += 10 * len(list(directory.parent.glob(f"*/{CONFIG}")))  # they may run again, too
        return LocalCluster.create(directory, dies_with_us=dies_with_us, **about)
    config = load(directory / CONFIG)
    if config.is_encrypted:
        make_certificates(config)  # the cluster may be older than its certificates, or they are about to end
    cluster = LocalCluster(directory, dies_with_us=dies_with_us)
    shared = cluster.config.shared
    if not _fits(config, about):
        raise ClusterError(
            f"{directory} holds a cluster of {len(cluster.members)} nodes with engine {shared.engine}, application "
            f"{shared.application} and profile {config.profile}. For another one, name a new folder with --dir"
        )
    cluster.begin_if_new()
    return cluster


class _Stopped(BaseException):
    """Somebody wants us to stop."""


def _show_served(cluster: LocalCluster, console: Console) -> None:
    """Wait until clients are served, by all nodes or at least by a majority, and show the nodes."""
    cluster.wait_ready(may_fail=(len(cluster.members) - 1) // 2)
    _warn_of_failures(cluster, console)
    console.print(cluster_screen(cluster.config.shared.cluster, cluster.wait_served(), _states(cluster)))


def _warn_of_failures(cluster: LocalCluster, console: Console) -> None:
    """On stderr; on a terminal through `console`, which then draws its table below."""
    for text in cluster.take_failures():
        where = console if console.is_terminal else Console(stderr=True, markup=False, highlight=False)
        where.print(Text(f"warning: {text}", "yellow"), soft_wrap=True)


def _run(cluster: LocalCluster, directory: Path, console: Console, *, is_watched: bool) -> None:
    """Show the nodes, or what they say, until somebody stops us, and stop them in order; or until another command takes
    them down."""

    def stop(_number: int, _frame: FrameType | None) -> NoReturn:
        raise _Stopped

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, stop)
    name = cluster.config.shared.cluster
    hints = _hints(cluster, directory, "")
    stories, screen = Stories(cluster.apis), Screen(cluster.members, console=console)
    try:
        if is_watched or not console.is_terminal:
            _show_served(cluster, console)
            console.print(hints)
        with Live(console=console, auto_refresh=False, transient=True) as live:
            while cluster.is_runner():
                cluster.start_wanted()
                _warn_of_failures(cluster, console)
                if is_watched:
                    screen.show(stories.look())
                elif console.is_terminal:
                    nodes = cluster_screen(name, cluster.statuses(), _states(cluster))
                    live.update(Group(nodes, hints), refresh=True)
                time.sleep(REFRESH_S)
        console.print(Text("another command has taken the nodes down", "dim"))
    except _Stopped:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)  # a second ctrl-C ends us, and with us the nodes
        console.print(Text("stopping ...", "dim"))
        late = cluster.stop(*cluster.ours())
        console.print(Text(f"killed: nodes {_listed(late)}" if late else "all nodes have stopped", "dim"))


@cli.command()
@directory_option
def status(directory: Path) -> None:
    """Show the nodes and their processes. The exit code is 4 when no client is served."""
    cluster = LocalCluster(directory)
    statuses = cluster.statuses()
    Console(markup=False, highlight=False).print(
        cluster_screen(cluster.config.shared.cluster, statuses, _states(cluster))
    )
    raise SystemExit(EXIT_OK if is_served(statuses.values()) else EXIT_UNKNOWN)


@cli.command()
@click.argument("nodes", nargs=-1, required=True, metavar="ID|leader|all …")
@directory_option
def kill(nodes: tuple[str, ...], directory: Path) -> None:
    """Kill nodes with kill -9, like a crash."""
    cluster = LocalCluster(directory)
    _said("killed", cluster.kill(*_meant(cluster, nodes)))
    _say_how_to_undo("restart", directory)


@cli.command()
@click.argument("nodes", nargs=-1, required=True, metavar="ID|leader|all …")
@directory_option
def freeze(nodes: tuple[str, ...], directory: Path) -> None:
    """Stop nodes without closing their connections. `thaw` ends it."""
    cluster = LocalCluster(directory)
    _said("frozen", cluster.freeze(*_meant(cluster, nodes)))
    _say_how_to_undo("thaw", directory)


@cli.command()
@click.argument("nodes", nargs=-1, metavar="[ID|all] …")
@directory_option
def thaw(nodes: tuple[str, ...], directory: Path) -> None:
    """Let frozen nodes go on: all, or those that are named."""
    cluster = LocalCluster(directory)
    frozen = [node for node in _meant(cluster, nodes or ("all",)) if cluster.state(node) == FROZEN]
    _said("thawed", cluster.thaw(*frozen))


@cli.command()
@click.argument("nodes", nargs=-1, metavar="[ID|leader|all] …")
@directory_option
@click.option("--kill", "is_crash", is_flag=True, help="Use kill -9 instead of a clean stop.")
def restart(nodes: tuple[str, ...], directory: Path, is_crash: bool) -> None:
    """Start the dead nodes, or restart those that are named."""
    cluster = LocalCluster(directory, dies_with_us=False)
    meant = _meant(cluster, nodes or ("all",))
    dead = [node for node in meant if cluster.state(node) == GONE]
    living = [node for node in meant if node not in dead] if nodes else []
    if not dead and not living:
        click.echo("no node is dead; name those that are to be stopped and started again")
    if dead:
        _start(cluster, dead)
    for node in living:
        cluster.kill(node) if is_crash else cluster.stop(node)
        _start(cluster, [node])


def _start(cluster: LocalCluster, nodes: list[NodeId]) -> None:
    """Start nodes, and wait until they serve; unless too few run for that."""
    cluster.request_start(*nodes)
    for node in nodes:
        _wait_started(cluster, node)
    needed = len(cluster.members) // 2 + 1
    is_majority = list(_states(cluster).values()).count(RUNNING) >= needed
    if is_majority:
        cluster.wait_ready(*nodes)
    for node in nodes:
        click.echo(f"node {node} runs again")
    if not is_majority:
        click.echo(f"clients are answered again when {needed} of the {len(cluster.members)} nodes run", err=True)


def _wait_started(cluster: LocalCluster, node: NodeId) -> None:
    """The runner starts it, if there is one."""
    for _ in range(100):
        if cluster.state(node) != GONE:
            return
        time.sleep(0.05)
    raise ClusterError(f"node {node} was not started by the paxoscluster in the foreground")


@cli.command()
@directory_option
def down(directory: Path) -> None:
    """Stop all nodes. Their data stays."""
    cluster = LocalCluster(directory)
    hit = cluster.alive()
    late = cluster.stop(*cluster.members)
    cluster.disown()  # only now: nodes die with the program in the foreground, and were to stop in order
    if not hit:
        click.echo("no node runs")
        return
    if len(late) < len(hit):
        _said("stopped", [node for node in hit if node not in late])
    if late:
        _said("killed, because they did not stop:", late)
    _say_how_to_undo("up", directory)


# Inside.


def _meant(cluster: LocalCluster, words: tuple[str, ...]) -> list[NodeId]:
    """The nodes that ids, "leader" and "all" mean."""
    nodes: list[NodeId] = []
    for word in words:
        if word == "all":
            nodes += cluster.members
        elif word == "leader" and cluster.config.shared.engine in LEADERLESS:
            ids = ", ".join(map(str, cluster.members))
            raise click.UsageError(f"With engine {cluster.config.shared.engine} nobody leads; name a node: {ids}.")
        elif word == "leader":
            if not cluster.alive():
                raise ClusterError(f"no node runs; to start them, type: paxoscluster up --dir {cluster.directory}")
            nodes.append(cluster.leader(5.0))
        elif word.isdecimal() and int(word) in cluster.members:
            nodes.append(NodeId(int(word)))
        else:
            ids = ", ".join(map(str, cluster.members))
            raise click.UsageError(f"There is no node {word!r}; there are {ids}, leader and all.")
    return list(dict.fromkeys(nodes))


def _states(cluster: LocalCluster) -> dict[NodeId, str]:
    return {node: cluster.state(node) for node in cluster.members}


def _said(what: str, nodes: list[NodeId]) -> None:
    if not nodes:
        fail(f"no node was {what}", EXIT_FAILED)
    click.echo(f"{what}: node{'s' * (len(nodes) > 1)} {_listed(nodes)}")


def _say_how_to_undo(command: str, directory: Path) -> None:
    """Only to people: a script or a bench that kills a node needs no advice."""
    if sys.stderr.isatty():
        where = "" if directory == Path(LOCAL_DIRECTORY) else f" --dir {directory}"
        click.echo(f"To undo this: paxoscluster {command}{where}", err=True)


def _listed(nodes: list[NodeId]) -> str:
    return ", ".join(map(str, nodes))


def _hints(cluster: LocalCluster, directory: Path, stop: str) -> Text:
    """What to type next. `stop` is the command that stops the cluster, "" for ctrl-C."""
    shared = cluster.config.shared
    victim = cluster.members[0] if shared.engine in LEADERLESS else "leader"
    is_found = directory == Path(LOCAL_DIRECTORY)
    where = "" if is_found else f" --dir {directory}"
    config = "" if is_found else f" --config {directory / CONFIG}"
    places = [Path(LOCAL_DIRECTORY), Path(LOCAL_DIRECTORY).with_name(shared.application)]  # clients find these
    live = f"http://{cluster.apis[cluster.members[0]].address}/live"
    if cluster.config.is_encrypted and not cluster.config.has_open_pages:
        live = f"paxosctl live{config}"
    lines = (
        f"{live}   (watch it in a browser)",
        f"paxoscluster page{where}   (there you can break it, too)",
        f"{APPLICATIONS[shared.application].program}{'' if directory in places else config}",
        f"paxosctl watch{config}   (what the nodes say to each other)",
        f"paxoscluster kill {victim}{where}   (restart brings a node back)",
        f"paxoscluster {stop}{where}" if stop else "ctrl-C stops it",
    )
    return Text("\n".join(f" {line}" for line in lines), "dim")
