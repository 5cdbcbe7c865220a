"""Tests that the interactive screens show a gap in their subscriptions, and continue."""

import io
from collections.abc import Callable
from typing import Any

import pytest
from rich.console import Console
from twisted.internet.defer import Deferred, gatherResults

from paxos_twisted.apps.auction.cli import AuctionCli
from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted_client import AuctionClient, ChatClient
from paxos_twisted_client.cli.auction.screen import AuctionScreen
from paxos_twisted_client.cli.chat.screen import ChatScreen
from tests.client.subscribers import Simulation


class IdleTerminal:
    """A terminal whose user types nothing."""

    is_interactive = True

    async def read_command(self) -> None:
        await Deferred()

    def print_above_prompt(self, show: Callable[[], None]) -> None:
        show()


@pytest.mark.parametrize("application", ["chat", "auction"])
def test_screen_shows_a_gap_and_continues(application: str) -> None:
    simulation = Simulation(application)
    pool = simulation.create_pool()
    output = io.StringIO()
    arguments: Any = pool, IdleTerminal(), Console(file=output), Console(file=output)
    if application == "chat":
        chat_cli = ChatCli()
        screen: Any = ChatScreen(chat_cli, *arguments)
        chat = simulation.connect(ChatClient)
        numbers = range(2, 100)

        def publish(number: int) -> Any:
            return chat.post(chat_cli.room, "bob", f"{number} by bob".ljust(2000, "."))
    else:
        auction_cli = AuctionCli()
        screen = AuctionScreen(auction_cli, *arguments)
        auctions = simulation.connect(AuctionClient)
        simulation.wait(auctions.start(auction_cli.auction))
        numbers = range(2, 220)

        def publish(number: int) -> Any:
            return auctions.bid(auction_cli.auction, "bob", number)

    running = Deferred.fromCoroutine(screen.run())
    simulation.cluster.run(500)
    simulation.wait(publish(1))
    simulation.run_until(lambda: "1 by bob" in output.getvalue())
    simulation.cluster.unreachable |= {(1, node) for node in simulation.cluster.ids}
    pool.disconnect()
    simulation.wait(gatherResults([publish(number) for number in numbers]))
    simulation.cluster.unreachable.clear()
    pool.discover_leader()
    simulation.wait(publish(777))
    simulation.run_until(lambda: "777 by bob" in output.getvalue())
    assert "that are no longer retained" in output.getvalue()
    assert not running.called
