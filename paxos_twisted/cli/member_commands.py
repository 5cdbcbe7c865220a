"""paxosctl members: who belongs to the cluster, and how that changes."""

import time
from collections.abc import Collection
from itertools import combinations
from typing import Any, NoReturn

import click
from rich.console import Console
from rich.table import Table

from paxos_twisted.admin.admin_client import (
    NO_SOURCE,
    TIMEOUT_S,
    LearnerStatus,
    MemberStatus,
    NobodyListens,
    NodeApi,
    NodeError,
    NodeRefused,
    NodeStatus,
    all_statuses,
    ask_all,
)
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.cli.command_line import (
    EXIT_CODES,
    EXIT_OK,
    EXIT_UNKNOWN,
    DurationType,
    Settings,
    fail,
    print_json,
    with_settings,
)
from paxos_twisted.cli.tables import duration
from paxos_twisted.common.address import connect, parse_address
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.node_metadata import first_majority, has_taken_over
from paxos_twisted.consensus.primary_backup.settings import NO_PARTITIONS

STARTING = NodeError("it reads its log")
"""Stands for the status of a node that knows nothing yet."""

ASK_AGAIN_S = 2.0
LOOK_S = 0.2
SETTLE_S = 0.6
"""So long after a change the members connect with each other. Questions would slow them down, and their clients."""


@click.command(epilog=EXIT_CODES)
@click.argument("action", type=click.Choice(["show", "set", "add", "remove", "replace", "upgrade"]), default="show")
@click.argument("nodes", type=int, nargs=-1)
@click.option("--wait", type=DurationType(), default="1m", show_default=True, help="For all of them to be up to date.")
@with_settings
def members(settings: Settings, action: str, nodes: tuple[int, ...], wait: float) -> None:
    """Show who belongs to the cluster, or change it.

    \b
      paxosctl members              who belongs to it, since when, and how far everybody is
      paxosctl members set          from now on these are the nodes of the configuration
      paxosctl members add 4 5      these nodes of the configuration, too
      paxosctl members remove 4 5   all but these
      paxosctl members replace 2 6  node 6 of the configuration in place of node 2
      paxosctl members upgrade      use what is new in the version that all of them run

    To replace a node whose disk is lost, start it with an empty data directory (paxosnode --first-start), then `set`.
    To add, remove or move nodes, change the configuration, start the new ones with it, then `set`. A new node first
    catches up as a learner, without a vote. Clients wait for a moment only.

    After all nodes have got a new version, you can still go back to the old one, until you `upgrade`.
    """
    config = settings.config()
    if action in ("show", "set", "upgrade") and nodes:
        raise click.UsageError(f"`members {action}` takes no nodes.")
    if action != "show":
        deadline = time.monotonic() + wait
        named = {"set": config.members, "add": nodes, "replace": nodes[1:]}.get(action, ())
        statuses = _look(settings, config, named, deadline - wait / 2)
        if apart := _apart(statuses):
            fail(f"{apart}. Nothing was changed")
        if action == "upgrade":
            _upgrade(settings, config, statuses, deadline)
        else:
            _set(settings, config, statuses, deadline, named, _wanted(action, nodes, config, _newest(statuses)))
    _show(settings, config, _look(settings, config))


def _look(settings: Settings, config: Config, named: Collection[int] = (), deadline: float = 0.0) -> Statuses:
    """What the nodes of the configuration say, and the members. The file may be old: only those that are `named` are
    where it says. Until the deadline, nodes may finish reading their logs."""

    def ask(apis: dict[NodeId, NodeApi]) -> Statuses:
        while True:
            statuses = all_statuses(apis)
            is_early = any(isinstance(one, NodeStatus) and one.is_starting for one in statuses.values())
            if not is_early or time.monotonic() >= deadline:
                return {node: _usable(one, config) for node, one in statuses.items()}
            time.sleep(LOOK_S)

    statuses = ask(settings.apis(config))
    asked = {(node.id, str(node.http)) for node in config.nodes}
    while elsewhere := [  # these may know of yet newer members
        one
        for one in _newest(statuses).later_members or _newest(statuses).members
        if one.http and (one.node, one.http) not in asked and not (one.node in named and one.node in config.members)
    ]:
        asked |= {(NodeId(one.node), one.http) for one in elsewhere}
        statuses = {**statuses, **ask({NodeId(one.node): settings.api(config, one) for one in elsewhere})}
    return statuses


def _usable(status: NodeStatus | NodeError, config: Config) -> NodeStatus | NodeError:
    if isinstance(status, NodeStatus) and status.cluster != config.shared.cluster:
        return NodeError(f"it belongs to cluster {status.cluster}")
    return STARTING if isinstance(status, NodeStatus) and status.is_starting else status


def _newest(statuses: Statuses) -> NodeStatus:
    """What the node says that knows the newest members."""
    seen = [status for status in statuses.values() if isinstance(status, NodeStatus) and status.members]
    if not seen:
        fail("no node answers: " + "; ".join(f"node {node}: {seen}" for node, seen in statuses.items()), EXIT_UNKNOWN)
    return max(seen, key=lambda one: (one.epoch, one.ready, one.applied, any(seat.identity for seat in one.members)))


def _apart(statuses: Statuses) -> str:
    """A sentence if nodes were started with different files, and each group has begun a cluster; else empty."""
    seen = [one for one in statuses.values() if isinstance(one, NodeStatus)]
    seen = [one for one in seen if one.learner is None and one.role != "forgotten"]
    for one, other in combinations(seen, 2):
        ours, theirs = ({member.identity for member in status.members} - {""} for status in (one, other))
        is_same_time = one.rescue == other.rescue and (one.epoch == other.epoch or (one.ready and other.ready))
        if is_same_time and ours and theirs and not ours & theirs:
            return (
                f"node {one.node} and node {other.node} belong to two clusters of the same name. Stop the nodes of the "
                "one that you give up, empty their data directories, and start them with this file"
            )
    return ""


def _show(settings: Settings, config: Config, statuses: Statuses) -> NoReturn:
    newest = _newest(statuses)
    learners = {
        node: status.learner for node, status in statuses.items() if isinstance(status, NodeStatus) and status.learner
    }
    since_ms = {member.node: _since_ms(member, statuses) for member in newest.members}
    if settings.is_json:
        by_id = sorted(newest.members, key=lambda member: member.node)
        print_json({"epoch": newest.epoch, "members": by_id, "since_ms": since_ms, "learners": learners})
        raise SystemExit(EXIT_OK)
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in ("node", "address", "part", "since", "slots", "up", ""):
        table.add_column(name, justify="right" if name in ("node", "slots", "up") else "left", no_wrap=bool(name))
    members, notes = {NodeId(member.node): member for member in newest.members}, []
    for node in sorted({*members, *learners}):
        member, status = members.get(node), statuses.get(node, NodeError("not in this configuration"))
        address = str(config.node(node).address) if member is None else member.address
        date_ms = since_ms.get(node)
        since = "" if date_ms is None else time.strftime("%Y-%m-%d %H:%M", time.localtime(date_ms / 1000))
        if isinstance(status, NodeError):
            table.add_row(str(node), address, "vote", since, "", "", "")
            notes.append(f"node {node}: {status}")
            continue
        part, applied, note = "vote", status.applied, status.not_ready
        if not any(one.identity for one in newest.members):  # the cluster has not begun: the node says why
            part = "new"
        elif status.learner is not None:
            part, applied, note = "learner", status.learner.applied, _progress(status.learner)
        elif member is None or status.identity != member.identity:
            part, note = "none", "it is no member with its present data directory"
        elif status.epoch != newest.epoch:
            note = f"it is still in epoch {status.epoch}. If it stays there, restart it with the newest file"
        if note:
            notes.append(f"node {node}: {note}")
        table.add_row(
            str(node),
            address,
            part,
            since if part == "vote" else "",
            f"{applied + 1:,}",
            duration(status.uptime_s),
            "" if note else status.role,
        )
    console = Console(markup=False, highlight=False)
    may_fail = (len(newest.members) - 1) // 2
    size = len(newest.members)
    console.print(f"epoch {newest.epoch}: {size} member{'s' * (size > 1)}, {may_fail} of them may fail\n")
    console.print(table)
    if notes:
        console.print("", *notes, sep="\n", soft_wrap=True)
    if apart := _apart(statuses):
        console.print(f"\nBut {apart}.")
    said = [statuses.get(node) for node in members]
    if newest.epoch and not any(isinstance(one, NodeStatus) or one is STARTING for one in said):
        console.print("\nNone of these members answers. They may have changed since: try a newer configuration.")
    known = _format_of_all(newest, statuses)
    if known > newest.format:
        console.print(f"\nAll of them know what is new in format {known}. To use it, type: paxosctl members upgrade")
    raise SystemExit(EXIT_OK)


def _since_ms(member: MemberStatus, statuses: Statuses) -> int | None:
    """Its own word; if it is away, that of whoever has known it longest."""
    told = {
        node: status.since_ms[str(member.node)]
        for node, status in statuses.items()
        if isinstance(status, NodeStatus) and member in status.members and str(member.node) in status.since_ms
    }
    return told.get(NodeId(member.node), min(told.values(), default=None))


def _format_of_all(newest: NodeStatus, statuses: Statuses) -> int:
    """The newest format that all members know; 0: one of them does not answer."""
    seen = [statuses.get(NodeId(member.node)) for member in newest.members]
    return min(status.newest_format if isinstance(status, NodeStatus) else 0 for status in seen)


def _upgrade(settings: Settings, config: Config, statuses: Statuses, deadline: float) -> None:
    newest = _newest(statuses)
    known = _format_of_all(newest, statuses)
    seen = [status for status in statuses.values() if isinstance(status, NodeStatus)]
    if known > newest.format:
        apis = {NodeId(member.node): settings.api(config, member) for member in newest.members}
        _prepare(apis, newest, newest.members, deadline)
        _change(config, settings, statuses, newest.members, newest.members, len(newest.members), deadline, known)
    elif not known:
        fail("not all members answer, so nobody can tell which version they run. Nothing was changed", EXIT_UNKNOWN)
    elif max(status.newest_format for status in seen) > known:
        old = ", ".join(f"node {one.node} runs {one.version}" for one in seen if one.newest_format == known)
        fail(f"{old}, which does not know what is new: give it the new version first. Nothing was changed")
    else:
        click.echo(f"nothing to do: the cluster uses format {known}, the newest one that its nodes know", err=True)


def _wanted(action: str, nodes: tuple[int, ...], config: Config, newest: NodeStatus) -> list[NodeId]:
    """The ids of those that shall be members."""
    now = {member.node for member in newest.members}
    if action == "set":
        return list(config.members)
    if not nodes or (action == "replace" and len(nodes) != 2):
        raise click.UsageError(f"Which nodes? For example: paxosctl members {action} 4 5")
    gone, new = {"add": ((), nodes), "remove": (nodes, ()), "replace": (nodes[:1], nodes[1:])}[action]
    if strange := set(gone) - now:
        if set(gone) & now or set(new) - now:
            fail(f"node {min(strange)} is no member. Nothing was changed")
        click.echo(f"node {min(strange)} is no member", err=True)  # any more, if the command is repeated
    elif gone and (both := set(new) & now - set(gone)):
        fail(f"node {min(both)} is a member already, so it cannot replace another one. Nothing was changed")
    wanted = (now - set(gone)) | set(new)
    if unknown := wanted - now - set(config.members):
        fail(f"node {min(unknown)} is not in {config.path}: write there where it is. Nothing was changed")
    if len(wanted) % 2 == 0 and config.shared.engine != "primary-backup":
        fail(f"that would be {len(wanted)} members, and a cluster needs an odd number of them. Nothing was changed")
    return [NodeId(node) for node in sorted(wanted)]


def _set(
    settings: Settings, config: Config, statuses: Statuses, deadline: float, named: Collection[int], nodes: list[NodeId]
) -> None:
    """Those that are `named` get the address of the configuration, and count with the data directory that they have."""
    newest = _newest(statuses)
    serving = [status for status in statuses.values() if isinstance(status, NodeStatus) and status.leader != NO_NODE]
    if len({status.rescue for status in serving}) > 1:
        rescued = ", ".join(str(status.node) for status in serving if status.rescue == newest.rescue)
        fail(
            f"two clusters run: node {rescued} since its rescue, and another one, which may have newer data. Stop the "
            "nodes of the one that you give up. Nothing was changed"
        )
    members = {member.node: member for member in newest.members}
    known = {node: member.identity for node, member in members.items()}
    wanted = []
    for one in nodes:
        if one not in named or one not in config.members:
            wanted.append(members[one])
            continue
        node = config.node(one)
        status = statuses[node.id]
        if isinstance(status, NodeStatus):
            identity = status.identity
            for own, address in ((status.address, node.address), (status.http, node.http)):
                if own not in ("", str(address)):  # it does not say while it starts
                    fail(
                        f"node {one} has the address {own} in its own file, and {address} in {config.path}: correct "
                        "the one that is wrong. Nothing was changed"
                    )
        elif node.id in known:
            identity = known[node.id]  # it is away, and stays a member
            if (str(node.address), str(node.http or "")) != (members[one].address, members[one].http):
                fail(
                    f"{config.path} would move node {one}, which does not answer there ({status}). The cluster knows "
                    f"it at {members[one].address}. If the file is old, correct it; else start the node with it. "
                    "Nothing was changed"
                )
        else:
            fail(f"node {node.id} is to become a member, but does not answer ({status}): start it first", EXIT_UNKNOWN)
        wanted.append(MemberStatus(node.id, str(node.address), str(node.http or ""), identity))
    up = [NodeId(member.node) for member in wanted if _is_there(member, statuses)]
    # Who has forgotten something gets the state anew in the next epoch, also if it keeps its data directory.
    shut_out = {node for node in up if _is_shut_out(statuses.get(node), newest)}
    if {*wanted} == {*newest.members} and not shut_out and not any(_is_astray(statuses[node], newest) for node in up):
        _wait_for_majority(settings, config, newest, deadline)
        click.echo("nothing to do: these are the members", err=True)
        if not newest.epoch:
            click.echo(
                "They began this cluster themselves, and have taken over nothing from other nodes. To move a cluster, "
                "keep its members in the file until the new nodes are members",
                err=True,
            )
        return
    able = set(up) - shut_out
    staying = [member.node for member in wanted if member.node in able and known.get(member.node) == member.identity]
    with_data = [one.node for one in newest.members if _is_there(one, statuses)]
    others = [node for node in up if known.get(node) and node not in with_data]
    if len(others) > len(known) // 2 and not serving:
        fail(
            f"nodes {', '.join(map(str, others))} have other data directories than before, so no majority can let them "
            "in. If their disks are lost for good, stop the node that has data, and type there: paxosctl rescue "
            f"{with_data[0] if with_data else 'NODE'}. Nothing was changed"
        )
    if not wanted:
        fail("the last member cannot be removed. Nothing was changed")
    if len(staying) < min(len(wanted) // 2 + 1, len(newest.members)):
        fail(
            f"of the new members only {', '.join(map(str, staying))} run and have the data: if one of them fails, the "
            "cluster stops. Change fewer members at once. Nothing was changed"
            if staying
            else "none of the new members runs and has the data. Change fewer members at once. Nothing was changed"
        )
    if getattr(config.shared.settings, "mode", "") == NO_PARTITIONS and min(nodes) not in up:
        fail(
            f"in mode {NO_PARTITIONS} the member with the lowest id begins, and node {min(nodes)} does not answer: "
            "start it, or remove it, too. Nothing was changed"
        )
    apis = {NodeId(member.node): settings.api(config, member) for member in wanted}
    _wait_for_learners({node: apis[node] for node in up if node not in staying}, newest, deadline)
    _check_addresses([member for member in wanted if member.node in up], newest.members)
    step = _next_step(wanted, staying, up)
    there = {node: apis[node] for node in up if node in [member.node for member in step]}
    if step != wanted:
        names = ", ".join(map(str, there))
        click.echo(f"first the members become {names}: so those with the data stay a majority", err=True)
    try:
        leaving = {NodeId(node): settings.api(config, members[node]) for node in with_data if node not in there}
        _prepare(leaving | there, newest, step, deadline)
        _change(config, settings, statuses, step, wanted, len(there), deadline, newest.format)
        if step != wanted:
            _set(settings, config, _look(settings, config, named, deadline), deadline, named, nodes)
    except SystemExit:
        if step != wanted:
            click.echo(f"The step to {names} may be done, but not the whole change. To go on, type it again", err=True)
        raise


def _next_step(wanted: list[MemberStatus], staying: Collection[int], up: Collection[int]) -> list[MemberStatus]:
    """The wanted members, or as many of them that those who stay are a majority: 3, 5, 7. So clients wait for no new
    node. Only a single member cannot be a majority of more."""
    nodes, size = [*staying, *(node for node in up if node not in staying)], max(2 * len(staying) - 1, 3)
    return [member for member in wanted if member.node in nodes[:size]] if size < len(wanted) else wanted


def _is_there(member: MemberStatus, statuses: Statuses) -> bool:
    """Whether it answers, and has this data directory."""
    status = statuses.get(NodeId(member.node))
    return isinstance(status, NodeStatus) and status.identity == member.identity


def _check_addresses(running: list[MemberStatus], before: list[MemberStatus]) -> None:
    """So far we have only used HTTP; the members will dial another port. If a firewall keeps us from that port of all
    nodes, we cannot tell."""
    troubles = {}
    for member in running if any(member not in before for member in running) else ():
        try:
            connect(parse_address(member.address), TIMEOUT_S).close()
        except OSError as error:
            troubles[member] = error.strerror or str(error)
    for member, trouble in troubles.items():
        if member not in before and len(troubles) < len(running):
            fail(
                f"node {member.node} cannot be reached at {member.address} ({trouble}), where the other members will "
                "look for it. Check the address, and firewalls. Nothing was changed",
                EXIT_UNKNOWN,
            )


def _wait_for_majority(settings: Settings, config: Config, newest: NodeStatus, deadline: float) -> None:
    """The command may be a repetition, and the change be known only to nodes that have left."""
    apis = {NodeId(member.node): settings.api(config, member) for member in newest.members}
    while newest.epoch:
        seen = [status for status in all_statuses(apis).values() if isinstance(status, NodeStatus)]
        arrived = [status.identity for status in seen if status.epoch >= newest.epoch]
        if has_taken_over([member.identity for member in newest.members], arrived):
            return
        if time.monotonic() >= deadline:
            fail(
                "these are the members, but no majority of them says that it has the state: do not stop or erase "
                "nodes that have left. Start the members, and type it again",
                EXIT_UNKNOWN,
            )
        time.sleep(LOOK_S)


def _is_shut_out(status: NodeStatus | NodeError | None, newest: NodeStatus) -> bool:
    return isinstance(status, NodeStatus) and (status.role, status.epoch) == ("forgotten", newest.epoch)


def _is_astray(status: NodeStatus | NodeError, newest: NodeStatus) -> bool:
    """Before the first seal a member may have other addresses than the majority, which then refuses it."""
    if not isinstance(status, NodeStatus) or status.epoch != newest.epoch or status.learner is not None:
        return False
    return {(one.node, one.address) for one in status.members} != {(one.node, one.address) for one in newest.members}


def _wait_for_learners(apis: dict[NodeId, NodeApi], newest: NodeStatus, deadline: float) -> None:
    """Until the new nodes have caught up, without a vote. One whose file is old is told who the members are."""
    order = {"epoch": newest.epoch, "members": newest.members}
    while True:
        lacks = {node: lack for node, status in all_statuses(apis).items() if (lack := _lack(status))}
        if not lacks:
            return
        ask_all([apis[node] for node in lacks if lacks[node] == NO_SOURCE], lambda api: api.order("prepare", order))
        behind = [f"node {node}: {lack}" for node, lack in lacks.items()]
        if time.monotonic() >= deadline:
            fail(f"{'; '.join(behind)}. Nothing was changed; type it again, or with a longer --wait", EXIT_UNKNOWN)
        time.sleep(LOOK_S)


def _lack(status: NodeStatus | NodeError) -> str:
    """Why a new node cannot be let in now."""
    if isinstance(status, NodeError):
        return str(status)
    if status.is_starting:
        return "it reads its log"
    if status.learner is not None and len(status.members) == 1:
        return "its file names no other node: start it with this one"
    if status.disk.state == "full":
        return "its disk is full"
    return "" if status.learner is None or status.learner.is_caught_up else _progress(status.learner)


def _progress(learner: LearnerStatus | None) -> str:
    if learner is not None and learner.is_caught_up:
        return "has caught up"
    return (learner and learner.trouble) or "catches up"


def _prepare(apis: dict[NodeId, NodeApi], newest: NodeStatus, wanted: list[MemberStatus], deadline: float) -> None:
    """The nodes write snapshots now, so that clients need not wait for that. Those that clients would wait for get
    nearly all of the time that is left. The others get half of it; those that leave get none."""
    order, begun = {"epoch": newest.epoch, "members": wanted}, time.monotonic()
    before = [(seat.node, seat.identity) for seat in newest.seats]
    first = [node for node in first_majority(before, [one.seat for one in wanted]) if node in apis]
    needed = len(first) if newest.engine == "primary-backup" else len(wanted) // 2 + 1  # they are the first view
    while True:
        answers = ask_all(apis.values(), lambda api: api.order("prepare", order))
        busy = [NodeId(one.node) for one in wanted if one.node in answers and _is_busy(answers[NodeId(one.node)])]
        busy.sort(key=lambda node: node not in first)
        can_do_without = len({*first} - {*busy}) >= needed and newest.leader not in busy
        used_s, left_s = time.monotonic() - begun, deadline - time.monotonic()
        if not busy or (can_do_without and used_s >= left_s):
            return
        if used_s >= 9 * left_s:
            why = answers[busy[0]] if isinstance(answers[busy[0]], NodeError) else "it has no recent snapshot yet"
            fail(
                f"node {busy[0]}: {why}. Nothing was changed; type it again with a longer --wait",
                EXIT_UNKNOWN,
            )
        time.sleep(LOOK_S)


def _is_busy(answer: Any) -> bool:
    """One that is silent may only have much to do."""
    if isinstance(answer, NodeError):
        return not isinstance(answer, NobodyListens | NodeRefused)
    return not answer.get("is_ready")


def _change(
    config: Config,
    settings: Settings,
    statuses: Statuses,
    wanted: list[MemberStatus],
    goal: list[MemberStatus],
    up: int,
    deadline: float,
    format_no: int,
) -> None:
    """Ask for the change, again when a leader has died with it, until the new members that were up are up to date.
    Somebody else may go further meanwhile, towards the same `goal`."""
    newest = _newest(statuses)
    busiest = sorted(newest.members, key=lambda member: -_work_of(statuses.get(NodeId(member.node))))
    before = [settings.api(config, member) for member in busiest]  # one that has to go may lead
    after = {NodeId(member.node): settings.api(config, member) for member in wanted}
    order = {"epoch": newest.epoch, "members": wanted, "format": format_no}
    asked_s, refusals = float("-inf"), list[str]()
    while True:
        looked_s = time.monotonic()
        statuses = all_statuses(after)
        ahead = [one for one in statuses.values() if isinstance(one, NodeStatus) and one.epoch > newest.epoch]
        if not all({*wanted} <= {*one.members} <= {*goal} and one.format == format_no for one in ahead):
            fail("somebody else has changed the members meanwhile: look at them and ask again")
        is_decided = bool(ahead)
        if is_decided and sum(status.ready for status in ahead) >= up:
            return
        now = time.monotonic()
        there = [str(member.node) for member in wanted if _is_there(member, statuses)]
        if len(there) <= len(wanted) // 2:  # they have gone since the first look
            refusals = [f"of the new members only {', '.join(there) or 'none'} answer: they could not go on"]
        elif not is_decided and now - asked_s >= ASK_AGAIN_S:
            asked_s, refusals = now, _ask(before, order)
            before.reverse()  # one that is cut off may take every order
        if now >= deadline and is_decided:
            waiting = [
                f"node {node}: {one if isinstance(one, NodeError) else one.not_ready or 'it is not there yet'}"
                for node, one in statuses.items()
                if not (one in ahead and isinstance(one, NodeStatus) and one.ready)
            ]
            fail(f"the members have changed, but {'; '.join(waiting)}", EXIT_UNKNOWN)
        if now >= deadline:
            fail("; ".join(refusals), EXIT_UNKNOWN)
        time.sleep(SETTLE_S if asked_s == now else max(LOOK_S, time.monotonic() - looked_s))


def _work_of(status: NodeStatus | NodeError | None) -> int:
    """The seal had better go with the commands of clients: to the leader, or to whoever has proposed most."""
    return (status.role == "leader") + sum(status.commits.values()) if isinstance(status, NodeStatus) else 0


def _ask(apis: list[NodeApi], order: Any) -> list[str]:
    """Whoever leads takes the order. Returns what to say if nothing comes of it."""
    refusals = []
    for api in apis:
        try:
            api.order("members", order)
        except NodeError as error:
            refusals.append(f"node {api.node}: {error}")
        else:
            return [f"node {api.node} has taken the order, but it is not decided"]  # the others have no time now
    return refusals
