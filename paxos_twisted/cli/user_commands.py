"""paxosctl users and audit: who may do what, and who has done what."""

import re
import secrets
import time
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import click
from rich import box
from rich.console import Console
from rich.table import Table

from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeRefused, ask_all, who_asks
from paxos_twisted.cli.command_line import EXIT_CODES, EXIT_UNKNOWN, Settings, fail, print_json, with_settings
from paxos_twisted.common.limits import DATES_MAX, PASSWORD_CHARACTERS_MIN, STATE_MIB_MAX
from paxos_twisted.common.principal import NODE
from paxos_twisted.config.config import Config
from paxos_twisted.security.identity import DAY_S, REVOKED, Identity, dates_of
from paxos_twisted.security.password import token_of
from paxos_twisted.statemachine.users import digest_of

WAIT_S: Final = 10.0
"""For a node that takes orders: an election is much shorter."""

PAUSE_S: Final = 0.1


class Days(click.ParamType[int]):
    """Days, as in 90d."""

    name = "days"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """How many."""
        if not (found := re.fullmatch(r"([1-9]\d{0,4})d", value)):
            self.fail(f"{value!r} is no number of days; write 90d", param, ctx)
        return int(found[1])


def _new_password(config: Config, name: str) -> str:
    """Ask for it, and make a token of it."""
    who = who_asks(config)
    if not isinstance(who, Identity):
        fail(str(who or "connections are in clear text (security: clear): nobody needs a password"))
    password = click.prompt(f"New password of {name}", hide_input=True, confirmation_prompt=True, err=True)
    if len(password) < PASSWORD_CHARACTERS_MIN:
        fail(f"a password has {PASSWORD_CHARACTERS_MIN} characters at least")
    return token_of(who.papers.who.cluster, name, password)


@click.command(epilog=EXIT_CODES)
@click.argument(
    "action", type=click.Choice(["show", "add", "password", "token", "limit", "log-out", "remove"]), default="show"
)
@click.argument("name", required=False)
@click.option("--may", multiple=True, metavar="RIGHT", help="What the user may do, beside what all may. Repeat it.")
@click.option("--for", "days", type=Days(), default="90d", show_default=True, help="How long a token counts.")
@click.option("--mib", type=click.IntRange(1, STATE_MIB_MAX), help="What a user may have in the application's state.")
@with_settings
def users(settings: Settings, action: str, name: str | None, may: tuple[str, ...], days: int, mib: int | None) -> None:
    """Show who may do what, or change it.

    \b
      paxosctl users                   who there is, with all rights
      paxosctl users add ann           let ann in; or give her other rights than before
      paxosctl users password ann      give her a password, for bankclient --user ann
      paxosctl users token ann         print a token for her programs
      paxosctl users limit ann --mib 64
                                       what she may have in the application's state. Default: half of it
      paxosctl users log-out ann       end her connections, and all that lets her in
      paxosctl users remove ann        … and never let her in again
      paxosctl users log-out node-4    take back the certificate of a node that is no member any more

    Each user needs a certificate (paxosctl certs make ann), a password or a token. The operator, who has made the
    cluster, may do everything.
    """
    if (name is None) is not (action == "show"):
        raise click.UsageError("Whom? Say the name." if name is None else f"What about {name}?")
    if may and action != "add":
        raise click.UsageError("--may belongs to: add")
    if "" in may:
        raise click.UsageError("--may: the right is empty. An example: --may 'account 17'")
    config = settings.config()
    apis = settings.apis(config)
    if name is not None:
        order: dict[str, Any] = {"kind": "set" if action == "add" else action, "name": name, "rights": may}
        token = ""
        if action == "password":
            token = _new_password(config, name)
        elif action == "token":
            token = f"{name}:{secrets.token_urlsafe(32)}"
            order["ends_ms"] = int(time.time() + days * DAY_S) * 1000
        elif action == "limit":
            order["bytes_max"] = (mib or 0) * 2**20
        elif action in ("log-out", "remove"):
            order["issued_ms"] = dates_of(config.certs, name)[-DATES_MAX:]
            order["caller_ms"] = int(time.time() * 1000)
        others = [api for api in apis.values() if name != f"{NODE}-{api.node}"]  # a thief would say that it is done
        _order(others or list(apis.values()), order | ({"key": digest_of(token)} if token else {}))
        if action == "token":
            click.echo(token)
        elif action == "log-out" and name.startswith(f"{NODE}-") and config.certs.is_dir():
            _tell_clients(config.certs / REVOKED, name)
        return
    found = _order(list(apis.values()), {})["users"]
    if settings.is_json:
        print_json(found)
        return
    table = Table("user", "may", "has written", box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_row("operator", "all")
    for one in found:
        room = f"{one['bytes'] / 2**20:.0f} of {one['bytes_max'] / 2**20:.0f} MiB"
        table.add_row(one["name"], ", ".join(one["rights"]), room)
    Console(markup=False, highlight=False).print(table)


@click.command(epilog=EXIT_CODES)
@with_settings
def audit(settings: Settings) -> None:
    """Show who has given which orders to the nodes.

    Each node keeps the last 1000 that it has carried out, and until it stops those that it has refused.
    """
    answers = ask_all(settings.apis(settings.config()).values(), lambda api: api.order("audit", {}))
    failed = {node: answer for node, answer in answers.items() if isinstance(answer, NodeError)}
    orders = [
        {"node": node, **order}
        for node, answer in answers.items()
        if not isinstance(answer, NodeError)
        for order in answer["orders"]
    ]
    orders.sort(key=itemgetter("time_ms"))
    if settings.is_json:
        print_json(orders)
    else:
        table = Table("date (UTC)", "node", "user", "from", "order", "outcome", box=box.SIMPLE_HEAD, pad_edge=False)
        for one in orders:
            date = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(one["time_ms"] / 1000))
            table.add_row(date, *(str(one[name]) for name in ("node", "user", "address", "order", "outcome")))
        Console(markup=False, highlight=False).print(table)
    if failed:
        fail("; ".join(f"node {node}: {error}" for node, error in failed.items()), EXIT_UNKNOWN)


def _tell_clients(file: Path, node: str) -> None:
    """Clients that run hear it from the nodes. Those that start later must know it before they dial."""
    try:
        with file.open("a", encoding="ascii") as lines:
            lines.write(f"{node}\n")
        file.chmod(0o644)
    except OSError as error:
        fail(f"the nodes refuse {node} now, but {file} cannot be written: {error.strerror}")
    click.echo(f"Give {file} to all who have a copy of ca.crt. Then they do not believe {node} either.", err=True)


def _order(apis: list[NodeApi], order: dict[str, Any]) -> Any:
    """Whoever leads takes the order. (A change that was decided, and is ordered again, changes nothing.)"""
    deadline = time.monotonic() + WAIT_S
    while True:
        refusals = []
        for api in apis:
            try:
                return api.order("users", order)
            except NodeError as error:
                if isinstance(error, NodeRefused) and error.code < 409:  # it will say the same again
                    fail(str(error))
                refusals.append(f"node {api.node}: {error}")
        if time.monotonic() >= deadline:
            fail("; ".join(refusals), EXIT_UNKNOWN)
        time.sleep(PAUSE_S)
