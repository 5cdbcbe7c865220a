"""Outcomes of commands that the executor fails without sending a request."""

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted_client.cli.outcomes import format_outcome
from paxos_twisted_client.cli.reactor import submit
from paxos_twisted_client.core.executor import CONCURRENCY_MAX, RequestExecutor
from tests.client.harness import ClientHarness


def test_closing_the_pool_fails_waiting_commands(harness: ClientHarness) -> None:
    executor, requests = RequestExecutor(harness.pool), []
    for _ in range(CONCURRENCY_MAX + 1):
        submit(executor, BankOp(DEPOSIT, 1, 1), requests.append)
    harness.pool.close()
    outcomes = [format_outcome(BANK_CLI, request) for request in requests]
    assert outcomes == ["not applied: the client was closed"] * (CONCURRENCY_MAX + 1)


def test_recovery_between_commands_fails_the_next_one(harness: ClientHarness) -> None:
    harness.pool.incarnations.is_unreported = True
    requests = []
    submit(RequestExecutor(harness.pool), BankOp(DEPOSIT, 1, 1), requests.append)
    assert requests[0].reason == "recovered"
    assert format_outcome(BANK_CLI, requests[0]).startswith("not applied: the cluster was restored")
