"""Tests of the metrics that applications export."""

from prometheus_client import CollectorRegistry, generate_latest

from paxos_twisted.apps.auction.operations import Bid, Close, Start
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.observability.metrics.application_metrics import make_application_group
from paxos_twisted.observability.metrics.metric_types import Collector, NodeLabels
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.apps.helpers import apply_at, make_auction_house, make_chat


def scrape(application: StateMachine) -> dict[str, float]:
    group = make_application_group(application)(NodeLabels(), application)
    registry = CollectorRegistry()
    collector = Collector(group)
    collector.before_scrape.append(group.refresh)
    registry.register(collector)
    lines = [line for line in generate_latest(registry).decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines)}


def test_bank_exports_no_metrics() -> None:
    assert scrape(Bank()) == {}


def test_chat_exports_room_and_message_counts() -> None:
    chat = make_chat()
    assert scrape(chat) == {"chat_rooms": 0, "chat_messages": 0, "chat_messages_posted_total": 0}
    for number in range(3):
        chat.apply(Post("hall" if number else "yard", number.to_bytes(16, "big"), "ann", "hi"), 1)
    assert scrape(chat) == {"chat_rooms": 2, "chat_messages": 3, "chat_messages_posted_total": 3}


def test_auction_exports_auction_and_bid_metrics() -> None:
    house = make_auction_house()
    assert scrape(house) == {
        "auction_open_auctions": 0, "auction_auctions": 0, "auction_highest_bid": 0, "auction_end_timestamp_seconds": 0,
        'auction_bids_total{outcome="success"}': 0, 'auction_bids_total{outcome="fail"}': 0,
        'auction_bids_total{outcome="exception"}': 0,
    }  # fmt: skip
    for name, duration in (("vase", 5000), ("lamp", 0), ("gem", 9000)):
        apply_at(house, Start(name, duration), 1_000_000)
    for amount in (10, 5, 20, -1):
        apply_at(house, Bid("lamp", "ann", amount), 1_000_100)
    apply_at(house, Close("vase"), 1_000_200)
    samples = scrape(house)
    assert (samples["auction_open_auctions"], samples["auction_auctions"], samples["auction_highest_bid"]) == (2, 3, 20)
    assert samples["auction_end_timestamp_seconds"] == 1009.0
    assert samples['auction_bids_total{outcome="success"}'] == 2
    assert samples['auction_bids_total{outcome="fail"}'] == 1
    assert samples['auction_bids_total{outcome="exception"}'] == 1
