"""Helpers for running the chat and the auction without a replica."""

from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.protocol.command import Command, add_time


def make_chat() -> Any:
    return APPLICATIONS["chat"].state_machine()


def make_auction_house() -> Any:
    return APPLICATIONS["auction"].state_machine()


def apply_at(machine: Any, op: Any, time_ms: int, client: int = 1) -> Any:
    machine.time_ms = time_ms
    return machine.apply(op, client)


def stamp(command: Command[Any], time_ms: int) -> Command[Any]:
    """Return a command as a proposer would log it."""
    return add_time(msgspec.msgpack.encode(command), command, time_ms)[1]


def observe_topics(machine: Any) -> list[str]:
    """Return a list that collects the topic of each event that is published from now on."""
    topics: list[str] = []
    machine.topics.observe(topics.append)
    return topics
