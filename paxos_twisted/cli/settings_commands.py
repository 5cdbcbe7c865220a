"""`paxosctl settings`: the settings that change online, through the log."""

import click
import msgspec
from rich import box
from rich.table import Table

from paxos_twisted.admin.admin_client import NodeError, fetch_statuses
from paxos_twisted.cli.command_line import (
    EXIT_CODES_HELP,
    EXIT_UNKNOWN,
    GlobalOptions,
    fail,
    pass_options,
    post_to_any_node,
    print_json,
)
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.limits import SESSION_TTL_SLOTS_MAX, STATE_QUOTA_MIB_MAX


@click.group("settings", epilog=EXIT_CODES_HELP)
def settings_group() -> None:
    """Show or change the state quota and session expiry.

    Both are replicated state. The configuration file provides only their initial values.
    """


@settings_group.command("show")
@pass_options
def show_settings(options: GlobalOptions) -> None:
    """Show the values in effect on each node."""
    rows = []
    errors = []
    for node, status in fetch_statuses(options.apis(options.config())).items():
        if isinstance(status, NodeError):
            errors.append(f"node {node}: {status}")
        elif status.replicated_settings is None:
            errors.append(f"node {node}: still recovering its log")
        else:
            rows.append({"node": node, **msgspec.structs.asdict(status.replicated_settings)})
    if options.is_json:
        print_json(rows)
    elif rows:
        table = Table(*rows[0], box=box.SIMPLE_HEAD, pad_edge=False)
        for row in rows:
            table.add_row(*map(str, row.values()))
        print_table(table)
    if errors:
        fail("; ".join(errors), EXIT_UNKNOWN)


@settings_group.command("set")
@click.option(
    "--state-quota-mib", type=click.IntRange(1, STATE_QUOTA_MIB_MAX), help="Size limit for the application state."
)
@click.option(
    "--session-ttl-slots",
    type=click.IntRange(1, SESSION_TTL_SLOTS_MAX),
    help="Number of slots after which an idle client session expires.",
)
@pass_options
def set_settings(options: GlobalOptions, /, **values: int | None) -> None:
    """Change settings on all nodes, without a restart."""
    request = {name: value for name, value in values.items() if value is not None}
    if not request:
        raise click.UsageError("specify --state-quota-mib, --session-ttl-slots or both")
    apis = options.apis(options.config())
    statuses = [status for status in fetch_statuses(apis).values() if not isinstance(status, NodeError)]
    previous = max(statuses, key=lambda status: status.applied).replicated_settings if statuses else None
    settings = post_to_any_node(list(apis.values()), "settings", request)
    for name in request:
        if previous is not None and getattr(previous, name) != settings[name]:
            click.echo(f"changed {name}, previously {getattr(previous, name)}", err=True)
    if options.is_json:
        print_json(settings)
    else:
        click.echo("\n".join(f"{name}: {value}" for name, value in settings.items()))
