"""Tests for the emulation of a future release."""

import subprocess
import sys

APPLY_IN_BOTH_ORDERS = """
from paxos_twisted_lab.local.next_version import emulate_future_version

emulate_future_version()

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState

for clients in (1, 2), (2, 1):
    state = ReplicatedState(Bank(), 100, is_ordered=False)
    state.application.format = LATEST_FORMAT
    state.apply(0, [Command(client, -1, 1, 1, BankOp(DEPOSIT, client, 10)) for client in clients])
    assert len(state.application.accounts) > 2
    print(state.checksum)
"""


def test_deposits_that_do_not_interfere_have_the_same_effects_in_any_order() -> None:
    """EPaxos may replay them in another order, and a node stops if that changes their effects."""
    first, second = subprocess.check_output([sys.executable, "-c", APPLY_IN_BOTH_ORDERS], text=True).split()
    assert first == second
