"""`bankclient`: the command-line client for the bank."""

from typing import Any

import click

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.limits import TEST_ACCOUNT_COUNT
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.cli_options import ClientSettings, shared_options
from paxos_twisted_client.cli.main import build_cli
lazy from paxos_twisted_client.cli import ledger_command

cli = build_cli(BANK_CLI)


@cli.command("test-ledger")
@shared_options
@click.argument("account", type=click.IntRange(0, TEST_ACCOUNT_COUNT - 1), required=False)
@click.pass_obj
def show_test_ledger(settings: ClientSettings, /, account: int | None, **params: Any) -> None:
    """Print the balances of the benchmark's accounts.

    Benchmarks and failover tests use a ledger of their own. Print its ACCOUNT, or all that are not zero and their
    total. The accounts are read one by one, so the total is exact only while no test runs.
    """
    settings.update(params)
    ledger_command.show_test_ledger(settings, account)


@standard_streams()
def main() -> None:
    """Run `bankclient`."""
    cli.main(prog_name=BANK_CLI.program)
