"""Who is let in: every way in which a handshake can fail, and what cannot be a handshake at all."""

from typing import Any

import pytest

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.protocol.handshake import ClientHello, PeerHello, PeerWelcome, Rejected
from paxos_twisted.server.handshake import GreetingError, read_hello, read_peer_greeting
from tests.server.helpers import ME, THREE, TWO, client_hello, encode, local_node, peer_hello


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        pytest.param({}, None, id="a peer of the cluster is let in"),
        pytest.param({"sender": THREE}, None, id="another one too"),
        pytest.param({"version": 1}, "version", id="another format is refused"),
        pytest.param({"rescue": "2026", "version": 1}, "epoch", id="whoever was rescued is of another cluster"),
        pytest.param({"cluster": "other"}, "cluster", id="another cluster is refused"),
        pytest.param({"receiver": THREE}, "node", id="who looks for another node is refused"),
        pytest.param({"sender": ME}, "node", id="ourselves are refused"),
        pytest.param({"sender": 4}, "node", id="a node that is no member is refused"),
        pytest.param({"settings": "other"}, "settings", id="other settings are refused"),
        pytest.param({"epoch": 1}, "epoch", id="whoever knows of other members is refused"),
    ],
)  # fmt: skip
def test_peers(changes: dict[str, Any], reason: str | None) -> None:
    rejected = local_node().check_peer(peer_hello(**changes))
    assert (rejected and rejected.reason) == reason


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        pytest.param({}, None, id="a client of the cluster is let in"),
        pytest.param({"version": 0}, "version", id="another protocol version is refused"),
        pytest.param({"cluster": "other"}, "cluster", id="another cluster is refused"),
        pytest.param({"application": "kv"}, "application", id="another application is refused"),
    ],
)
def test_clients(changes: dict[str, Any], reason: str | None) -> None:
    rejected = local_node().check_client(client_hello(**changes))
    assert (rejected and rejected.reason) == reason


def test_a_node_greets_with_what_its_peer_expects() -> None:
    hello = local_node().hello_to(TWO)
    assert local_node(node=TWO).check_peer(hello) is None


@pytest.mark.parametrize(
    "hello",
    [pytest.param(peer_hello(), id="a peer's greeting"), pytest.param(client_hello(), id="a client's greeting")],
)
def test_greetings_are_read(hello: PeerHello | ClientHello) -> None:
    assert read_hello(encode(hello)) == hello


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"\x98" + b"\x91" * 5000, id="nested five thousand deep"),
        pytest.param(encode(["x"] * 1000), id="a thousand fields"),
        pytest.param(encode([102, 1, "x" * 200, 2, 1, ""]), id="a cluster name of 200 letters"),
        pytest.param(encode([102, 1, "demo", 2.5, 1, ""]), id="a node that is no whole number"),
        pytest.param(encode([102, 1, b"demo", 2, 1, ""]), id="a name that is bytes"),
    ],
)  # fmt: skip
def test_greetings_out_of_shape_are_refused(payload: bytes) -> None:
    with pytest.raises(GreetingError):
        read_hello(payload)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        pytest.param(PeerWelcome(NEWEST, TWO), None, id="a welcome of the node that we dialled"),
        pytest.param(PeerWelcome(NEWEST, THREE), "node", id="another node answers there"),
        pytest.param(PeerWelcome(9, TWO), "version", id="a welcome in another version"),
        pytest.param(Rejected("settings", "because"), "settings", id="a rejection stays what it is"),
    ],
)
def test_answers_of_peers(answer: PeerWelcome | Rejected, reason: str | None) -> None:
    read = read_peer_greeting(encode(answer), TWO, local_node())
    assert (read.reason if isinstance(read, Rejected) else None) == reason


def test_an_answer_that_is_none_is_an_error() -> None:
    with pytest.raises(GreetingError):
        read_peer_greeting(encode(peer_hello()), TWO, local_node())
