"""The implementation of `bankclient test-ledger`."""

import json
from collections.abc import Mapping
from typing import Any, Final

import click
from twisted.internet.defer import gatherResults

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.limits import FIRST_TEST_ACCOUNT, TEST_ACCOUNT_COUNT
from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.outcomes import EXIT_OK, format_outcome, get_exit_code
from paxos_twisted_client.cli.pools import make_pool_factory
from paxos_twisted_client.cli.reactor import execute, run_reactor
from paxos_twisted_client.core.executor import RequestExecutor

READS_IN_FLIGHT: Final = 100


def show_test_ledger(settings: ClientSettings, account: int | None) -> None:
    """Print the balance of one account of the test ledger, or all that are not zero, and exit."""
    is_json = settings.is_json
    make_pool = make_pool_factory(BANK_CLI, settings)
    accounts = range(TEST_ACCOUNT_COUNT) if account is None else range(account, account + 1)

    async def run(reactor: Any) -> int:
        executor = RequestExecutor(make_pool(make_reactor_io(reactor)))
        balances = {}
        try:
            for start in range(0, len(accounts), READS_IN_FLIGHT):
                batch = accounts[start : start + READS_IN_FLIGHT]
                reads = [execute(executor, BankOp(BALANCE, FIRST_TEST_ACCOUNT + number)) for number in batch]
                for number, request in zip(batch, await gatherResults(reads), strict=True):
                    if code := get_exit_code(BANK_CLI, request):
                        click.echo(format_outcome(BANK_CLI, request), err=True)
                        return code
                    if request.result.balance or account is not None:
                        balances[number] = request.result.balance
        finally:
            await close_pool(executor.pool)
        _print_balances(balances, is_json=is_json, has_total=account is None)
        return EXIT_OK

    run_reactor(run)


def _print_balances(balances: Mapping[int, int], *, is_json: bool, has_total: bool) -> None:
    total = sum(balances.values())
    if is_json:
        click.echo(json.dumps({"balances": balances, "total": total}))
        return
    for number, balance in balances.items():
        click.echo(f"test account {number}: balance {balance}")
    if has_total:
        click.echo(f"total: {total}")
