"""`paxosctl fault`, which injects message faults."""

import re
from collections.abc import Collection
from typing import Any, Final

import click

from paxos_twisted.admin.admin_client import NodeError, query_all
from paxos_twisted.cli.command_line import GlobalOptions, exit_with_results, pass_options, select_nodes

_LINK: Final = re.compile(r"\s*(\*|\d+)\s*(<->|->)\s*(\*|\d+)")
"""The start of a rule. The nodes parse the rest, and report a malformed rule."""


@click.command()
@click.argument("node")
@click.argument("action", type=click.Choice(["show", "set", "clear"]))
@click.argument("rules", nargs=-1, metavar="[RULE]…")
@click.option("--seed", type=click.IntRange(0, 2**63 - 1), default=0, show_default=True, help="Seed for random faults.")
@pass_options
def fault(options: GlobalOptions, node: str, action: str, rules: tuple[str, ...], seed: int) -> None:
    """Inject message loss, delay, duplication or reordering.

    NODE is a node ID or "all". `set` replaces all of its earlier rules.

    \b
      paxosctl fault all set "*->* delay=20ms jitter=5ms"
      paxosctl fault 1 set "1<->* partition"
      paxosctl fault 1 set "1->2 loss=0.2" "1->3 kinds=Accept,Learn pause=2s"
      paxosctl fault all clear

    A rule is `SRC->DST` or `SRC<->DST` (node IDs or `*`), followed by any of: partition, loss=, delay=, jitter=,
    duplicate=, reorder=, pause=, kinds=. Rules apply to a node's outbound messages. A partition also drops inbound
    messages.
    """  # noqa: D301 - Click interprets \b
    config = options.config()
    apis = options.apis(config)
    nodes = [apis[node_id] for node_id in select_nodes(config, node)]
    if (action == "set") != bool(rules):
        raise click.UsageError("set requires at least one RULE; show and clear take none")
    if node != "all":
        _check_involvement(nodes[0].node, rules)
    previous = query_all(nodes, lambda api: api.status().faults or [])
    if action == "show":
        exit_with_results(previous, _format_rules, is_json=options.is_json)
    request = {"seed": seed, "rules": list(rules)}
    responses = query_all(nodes, lambda api: api.post("fault", request))
    for node_id, response in responses.items():
        if isinstance(response, NodeError):
            continue
        old_rules = previous[node_id]
        if isinstance(old_rules, NodeError):  # Reading them takes another permission.
            click.echo(f"node {node_id}: removed any earlier rules", err=True)
        elif removed := [rule for rule in old_rules if rule not in response.get("rules", ())]:
            click.echo(f"node {node_id}: removed {_format_rules(removed)}", err=True)
    exit_with_results(responses, _format_fault_response, is_json=options.is_json)


def _check_involvement(node: int, rules: Collection[str]) -> None:
    """Raise `click.UsageError` for a rule about messages that the node cannot affect."""
    for rule in rules:
        if link := _LINK.match(rule):
            source, arrow, destination = link.groups()
            ends = (source, destination) if arrow == "<->" or "partition" in rule.split() else (source,)
            if not any(end == "*" or int(end) == node for end in ends):
                raise click.UsageError(f"{rule!r} would have no effect on node {node}; set it on node {source} or all")


def _format_rules(rules: list[str]) -> str:
    return "; ".join(rules) if rules else "no message faults"


def _format_fault_response(response: Any) -> str:
    rules = response.get("rules") if isinstance(response, dict) else None
    return f"{'; '.join(rules)} (seed {response.get('seed')})" if rules else "no message faults"
