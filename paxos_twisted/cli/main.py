"""`paxosctl`: look at a cluster, check it, give it orders, break it on purpose."""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeStatus, all_statuses, ask_all, who_leads
from paxos_twisted.admin.cluster_events import collect, merged, table
from paxos_twisted.admin.consistency_check import (
    LEADERLESS,
    MARKS,
    Statuses,
    Verdict,
    is_served,
    judge,
    verdict_of,
    wait_until_quiet,
)
from paxos_twisted.cli.archive import archive
from paxos_twisted.cli.backup_commands import backup, restore
from paxos_twisted.cli.certificate_commands import certs
from paxos_twisted.cli.check_history import check_history_command
from paxos_twisted.cli.click_group import Program
from paxos_twisted.cli.command_line import (
    EXIT_CODES,
    EXIT_FAILED,
    EXIT_OK,
    EXIT_UNKNOWN,
    EXIT_VIOLATION,
    DurationType,
    Settings,
    chosen,
    fail,
    options,
    per_node,
    print_json,
    with_settings,
)
from paxos_twisted.cli.config_commands import config_group
from paxos_twisted.cli.export import export
from paxos_twisted.cli.force_new_cluster import rescue
from paxos_twisted.cli.member_commands import members
from paxos_twisted.cli.prometheus_sd import targets
from paxos_twisted.cli.tables import STYLES, checks_table, cluster_screen
from paxos_twisted.cli.trace import film as film_of
from paxos_twisted.cli.trace import show as show_way
from paxos_twisted.cli.trace import tell
from paxos_twisted.cli.trace import trace as trace_one
from paxos_twisted.cli.ui_proxy import live
from paxos_twisted.cli.user_commands import audit, users
from paxos_twisted.cli.watch import Screen, wanted, wanted_options
from paxos_twisted.cli.watch import watch as watch_all
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted.common.types import NodeId

POLL_S = 0.05
MOVE_S = 10.0
"""A handover takes a fraction of a second."""

EXIT_OF_VERDICT = {Verdict.OK: EXIT_OK, Verdict.VIOLATION: EXIT_VIOLATION, Verdict.UNKNOWN: EXIT_UNKNOWN}


@click.group(
    cls=Program,
    commands=[
        *(config_group, certs, members, users, audit),
        *(backup, archive, restore, export, rescue),
        *(live, targets, check_history_command),
    ],
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXIT_CODES,
)
@options
@click.version_option(__version__, "-V", "--version", prog_name="paxosctl")
@click.pass_context
def cli(ctx: click.Context, /, **given: Any) -> None:
    """Inspect and control a running cluster."""
    ctx.obj = Settings().take(**given)


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name="paxosctl")


@cli.command()
@click.option("--watch", is_flag=True, help="Refresh until ctrl-C.")
@click.option("--interval", type=DurationType(), default="500ms", show_default=True, help="Time between two refreshes.")
@with_settings
def status(settings: Settings, watch: bool, interval: float) -> None:
    """Show the state of all nodes."""
    config = settings.config()
    apis = settings.apis(config)
    name = config.shared.cluster
    if watch:
        if settings.is_json:
            raise click.UsageError("--watch shows a table; for programs, call me again and again")
        _watch(lambda: cluster_screen(name, all_statuses(apis)), interval)
        return
    statuses = all_statuses(apis)
    if settings.is_json:
        print_json({"cluster": name, "leader": who_leads(statuses.values()), "nodes": _by_id(statuses)})
    else:
        Console(markup=False, highlight=False).print(cluster_screen(name, statuses))
    is_well = is_served(statuses.values()) and not any(isinstance(seen, NodeError) for seen in statuses.values())
    raise SystemExit(EXIT_OK if is_well else EXIT_UNKNOWN)


def _watch(look: Callable[[], RenderableType], interval: float) -> None:
    """Show what `look` returns until ctrl-C: in its place on a terminal, else one below the other."""
    console = Console(markup=False, highlight=False)
    with contextlib.suppress(KeyboardInterrupt), Live(console=console, auto_refresh=False) as live:
        while True:
            if console.is_terminal:
                live.update(look(), refresh=True)
            else:
                console.print(look())
            time.sleep(interval)


@cli.command()
@click.option("--move", is_flag=True, help="Let another node lead.")
@with_settings
def leader(settings: Settings, move: bool) -> None:
    """Print the leader, or move leadership."""
    config = settings.config()
    if config.shared.engine in LEADERLESS:
        fail(f"with engine {config.shared.engine} nobody leads: every node serves")
    apis = settings.apis(config)
    statuses = all_statuses(apis)
    leading = who_leads(statuses.values())
    if leading is None:
        why = "; ".join(f"node {node}: {seen}" for node, seen in statuses.items() if isinstance(seen, NodeError))
        fail("nobody leads" + (f" ({why})" if why else ""), EXIT_UNKNOWN)
    before = None
    if move:
        before = leading
        try:
            apis[leading].order("handover", {})
        except NodeError as error:
            fail(f"node {leading}: {error}")
        statuses, leading = _until_another_leads(apis, before)
    seen = statuses[leading]
    assert isinstance(seen, NodeStatus)
    address = config.addresses[leading]
    if settings.is_json:
        print_json({"leader": leading, "address": address, "round": seen.round, "before": before})
    else:
        was = f" (it was node {before})" if before is not None else ""
        click.echo(f"node {leading} at {address} leads in round {seen.round}{was}")


def _until_another_leads(
    apis: dict[NodeId, NodeApi], before: NodeId
) -> tuple[dict[NodeId, NodeStatus | NodeError], NodeId]:
    deadline = time.monotonic() + MOVE_S
    while time.monotonic() < deadline:
        time.sleep(POLL_S)  # first: clients wait for the nodes now
        statuses = all_statuses(apis)
        leading = who_leads(statuses.values())
        if leading is not None and leading != before:
            return statuses, leading
    return fail(f"node {before} was asked to hand over, but no other node leads after {MOVE_S:g} s", EXIT_UNKNOWN)


@cli.command()
@with_settings
def events(settings: Settings) -> None:
    """Show changes of leader and lost connections.

    The times of all machines are converted to one clock.
    """
    config = settings.config()
    collected = collect(settings.apis(config))
    if settings.is_json:
        print_json(collected)
    else:
        Console(markup=False, highlight=False).print(table(merged(collected), collected))
        for node, error in collected.errors.items():
            click.echo(f"node {node}: {error}", err=True)
    raise SystemExit(EXIT_UNKNOWN if collected.errors else EXIT_OK)


@cli.command()
@wanted_options
@with_settings
def watch(settings: Settings, only: str, node: str, slot: str, client: str) -> None:
    """Show the messages and decisions of all nodes, live.

    Heartbeats are left out. Kill the leader meanwhile, and see what follows. Ctrl-C ends it.
    """
    config = settings.config()
    apis = settings.apis(config)
    screen = Screen(config.members, wanted(only, node, slot, client), is_json=settings.is_json)
    try:
        watch_all(apis, screen)
    except NodeError as error:
        fail(str(error), EXIT_UNKNOWN)


@cli.command()
@click.argument("command", default="", metavar="[CLIENT/SEQ]")
@click.option("--slowest", is_flag=True, help="Of all that the nodes remember, the one that took longest.")
@with_settings
def trace(settings: Settings, command: str, slowest: bool) -> None:
    """Show the way of one command, from its client to the answer.

    Without an argument: of the last one that was answered. Nodes remember some seconds when much is asked, else
    minutes.
    """
    config = settings.config()
    try:
        way = trace_one(settings.apis(config), command, is_slowest=slowest)
    except NodeError as error:
        fail(str(error), EXIT_UNKNOWN)
    if settings.is_json:
        print_json(way)
    else:
        show_way(way)


@cli.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_settings
def film(settings: Settings, file: Path) -> None:
    """Write what has just happened as a page that plays it.

    FILE is one HTML page that needs no other. It has the last minute, so it also shows how a leader has died. Of
    the steady stream of a busy cluster it has samples.
    """
    config = settings.config()
    try:
        page = film_of(config, tell(settings.apis(config)))
    except NodeError as error:
        fail(str(error), EXIT_UNKNOWN)
    file.write_text(page, encoding="utf-8")
    click.echo(f"{file}: the last minute. Open it in a browser.")


@cli.command()
@click.argument("node", default="all")
@click.option("--wait", type=DurationType(), default="30s", show_default=True, help="Time limit.")
@with_settings
def snapshot(settings: Settings, node: str, wait: float) -> None:
    """Take a snapshot now.

    NODE is an id, or all. Waits until the snapshot is on disk.
    """
    config = settings.config()
    apis = settings.apis(config)

    def take(api: NodeApi) -> int:
        asked = _number(api.order("snapshot", {}), "slot")
        deadline = time.monotonic() + wait
        while time.monotonic() < deadline:
            newest = api.status().snapshot
            if asked < 0 or (newest is not None and newest.slot >= asked):
                return newest.slot if newest is not None else -1
            time.sleep(POLL_S)
        raise NodeError(f"no snapshot of slot {asked} after {wait:g} s")

    def said(slot: int) -> str:
        return f"snapshot after slot {slot}" if slot >= 0 else "nothing was applied yet: nothing to take"

    per_node(ask_all([apis[one] for one in chosen(config, node)], take), said, is_json=settings.is_json)


@cli.command()
@click.option(
    "--wait", type=DurationType(), default="10s", show_default=True, help="Time limit until no commands are open."
)
@with_settings
def verify(settings: Settings, wait: float) -> None:
    """Check that all nodes hold the same data.

    Waits until no commands are open. If clients never stop, the nodes cannot be compared (exit code 4).
    """
    config = settings.config()
    statuses, quiet = wait_until_quiet(settings.apis(config), wait)
    checks = judge(statuses)
    verdict = verdict_of(checks)
    if not quiet and verdict is Verdict.OK:
        verdict = Verdict.UNKNOWN
    if settings.is_json:
        print_json({"verdict": verdict.value, "quiet": quiet, "checks": checks, "nodes": _by_id(statuses)})
    else:
        console = Console(markup=False, highlight=False)
        console.print(checks_table(checks))
        mark, style = MARKS[verdict], STYLES[verdict]
        words = {
            Verdict.OK: "all nodes agree",
            Verdict.VIOLATION: "the nodes do NOT agree",
            Verdict.UNKNOWN: "cannot be told: " + _why_unknown(statuses, wait),
        }
        console.print(Text.assemble("\n", (f"{mark} {words[verdict]}", f"bold {style}")))
    raise SystemExit(EXIT_OF_VERDICT[verdict])


def _why_unknown(statuses: Statuses, wait: float) -> str:
    if any(isinstance(seen, NodeError) for seen in statuses.values()):
        return "not all nodes answer"
    return f"the cluster was not quiet within {wait:g} s"


@cli.command()
@click.argument("node")
@click.argument("action", type=click.Choice(["show", "set", "clear"]))
@click.argument("rules", nargs=-1, metavar="[RULE]…")
@click.option("--seed", type=click.IntRange(0, 2**63 - 1), default=0, show_default=True, help="Seed for random faults.")
@with_settings
def fault(settings: Settings, node: str, action: str, rules: tuple[str, ...], seed: int) -> None:
    """Lose, delay, double or reorder messages on purpose.

    NODE is an id, or all.

    \b
      paxosctl fault all set "*->* delay=20ms jitter=5ms"
      paxosctl fault 1 set "1<->* partition"
      paxosctl fault 1 set "1->2 loss=0.2" "1->3 kinds=Accept,Learn pause=2s"
      paxosctl fault all clear

    A rule is SRC->DST or SRC<->DST (ids or *) and words: partition, loss=, delay=, jitter=, duplicate=, reorder=,
    pause=, kinds=. A node applies the rules to the messages that it sends. A partition also drops what
    it receives.
    """
    config = settings.config()
    apis = settings.apis(config)
    nodes = [apis[one] for one in chosen(config, node)]
    if (action == "set") != bool(rules):
        raise click.UsageError("set needs at least one RULE, show and clear take none")
    if action == "show":
        per_node(ask_all(nodes, lambda api: api.status().faults or []), _rules, is_json=settings.is_json)
    order = {"seed": seed, "rules": list(rules)}
    per_node(ask_all(nodes, lambda api: api.order("fault", order)), _set_rules, is_json=settings.is_json)


@cli.command()
@click.argument("node")
@click.option("--match", default="", help="Only lines that contain this text.")
@with_settings
def metrics(settings: Settings, node: str, match: str) -> None:
    """Print the metrics of a node, in the format of Prometheus.

    NODE is its id.
    """
    config = settings.config()
    if node == "all":
        raise click.UsageError("metrics are those of one node")
    (one,) = chosen(config, node)
    try:
        text = settings.apis(config)[one].metrics()
    except NodeError as error:
        fail(f"node {one}: {error}", EXIT_UNKNOWN)
    lines = [line for line in text.splitlines() if match in line]
    if not lines:
        fail(f"node {one} has no metric that holds {match!r}", EXIT_FAILED)
    click.echo("\n".join(lines))


def _rules(rules: list[str]) -> str:
    return "; ".join(rules) if rules else "no message faults"


def _set_rules(answer: Any) -> str:
    rules = answer.get("rules") if isinstance(answer, dict) else None
    return f"{'; '.join(rules)} (seed {answer.get('seed')})" if rules else "no message faults"


def _number(answer: Any, key: str) -> int:
    value = answer.get(key) if isinstance(answer, dict) else None
    if not isinstance(value, int):
        raise NodeError(f"the node's answer has no {key}: {answer!r}")
    return value


def _by_id(statuses: Any) -> dict[str, NodeStatus | NodeError]:
    return {str(node): seen for node, seen in statuses.items()}
