"""Tests that a command line with an idempotency key builds the same operation in every process."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_twisted.apps.auction.cli import AuctionCli
from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.apps.cli import AppCli, InputError


@pytest.mark.parametrize(
    ("cli_type", "make_op"),
    [(ChatCli, lambda cli: cli.make_post("room", "hello")), (AuctionCli, lambda cli: cli.make_bid(5))],
)
def test_operation_is_repeatable_with_a_stable_name(cli_type: type[AppCli], make_op: Callable[[Any], Any]) -> None:
    cli = cli_type()
    with pytest.raises(InputError, match="--idempotency-key requires"):
        cli.make_repeatable(make_op(cli), "k")
    cli.set_default_user("ann")
    assert cli.make_repeatable(make_op(cli), "k") == cli.make_repeatable(make_op(cli), "k")
