"""`paxosctl locks`, which lists the locks of the etcd application with their holders and waiters."""

import click
import msgspec
from rich import box
from rich.table import Table

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.admin.schemas import Contender, ContenderPage
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options, post_to_any_node, print_json
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.sanitize import escape_control_chars


@click.command()
@click.argument("prefix", default="")
@pass_options
def locks(options: GlobalOptions, prefix: str) -> None:
    """List locks and elections with their holders and waiters.

    Waiters are listed in the order in which they will be served. PREFIX selects locks by the start of their names.
    """
    config = options.config()
    if config.shared.application != "etcd":
        fail(f"only the etcd application has locks, and this cluster runs {config.shared.application}")
    queues: dict[str, list[Contender]] = {}
    for contender in _fetch_contenders(list(options.apis(config).values())):
        if contender.lock.startswith(prefix):
            queues.setdefault(contender.lock, []).append(contender)
    if options.is_json:
        print_json([{"name": name, "holder": queue[0], "waiters": queue[1:]} for name, queue in queues.items()])
    elif queues:
        print_table(_render_queues(queues))
    else:
        click.echo("no locks are held", err=True)


def _fetch_contenders(apis: list[AdminClient]) -> list[Contender]:
    """Return the contenders by lock, each with its holder first."""
    contenders = []
    request: dict[str, int] = {}
    while True:
        page = msgspec.convert(post_to_any_node(apis, "locks", request), ContenderPage)
        contenders += page.contenders
        if page.next is None:
            return sorted(contenders, key=lambda contender: (contender.lock, contender.token))
        request = {"start": page.next}


def _render_queues(queues: dict[str, list[Contender]]) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    for heading in ("Lock", "State", "Identifier", "User", "Token", "Expires in"):
        table.add_column(heading, overflow="fold", justify="right" if heading in ("Token", "Expires in") else "left")
    for name, queue in queues.items():
        for position, contender in enumerate(queue):
            table.add_row(
                "" if position else escape_control_chars(name),
                f"waiter {position}" if position else "holder",
                escape_control_chars(contender.identifier),
                contender.user,
                str(contender.token),
                f"{contender.expires_in_s} s",
            )
    return table
