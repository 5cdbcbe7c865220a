"""Tests for handshake decoding and validation."""

import re
from typing import Any

import pytest

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.handshake import ClientHello, HandshakeRejected, PeerHello, PeerWelcome
from paxos_twisted.server.net.handshake import HandshakeError, decode_hello, decode_peer_reply
from tests.server.helpers import NODE_1, NODE_2, NODE_3, client_hello, encode, local_node, peer_hello


@pytest.mark.parametrize(
    ("overrides", "reason"),
    [
        pytest.param({}, None, id="valid peer"),
        pytest.param({"sender": NODE_3}, None, id="another valid peer"),
        pytest.param({"version": 1}, "version", id="format mismatch"),
        pytest.param({"forced_recovery_id": "2026", "version": LATEST_FORMAT + 1}, "epoch", id="newer forced recovery"),
        pytest.param({"cluster": "other"}, "cluster", id="cluster mismatch"),
        pytest.param({"receiver": NODE_3}, "node", id="wrong receiver"),
        pytest.param({"sender": NODE_1}, "node", id="own node ID"),
        pytest.param({"sender": 4}, "node", id="non-member"),
        pytest.param({"settings": {"engine": "epaxos"}}, "settings", id="settings mismatch"),
        pytest.param({"epoch": 1}, "epoch", id="epoch mismatch"),
    ],
)  # fmt: skip
def test_peer_hello_validation(overrides: dict[str, Any], reason: str | None) -> None:
    rejection = local_node().check_peer(peer_hello(**overrides))
    assert (rejection and rejection.reason) == reason


@pytest.mark.parametrize(
    ("overrides", "reason"),
    [
        pytest.param({}, None, id="valid client"),
        pytest.param({"version": 0}, "version", id="version mismatch"),
        pytest.param({"cluster": "other"}, "cluster", id="cluster mismatch"),
        pytest.param({"application": "kv"}, "application", id="application mismatch"),
    ],
)
def test_client_hello_validation(overrides: dict[str, Any], reason: str | None) -> None:
    rejection = local_node().check_client(client_hello(**overrides))
    assert (rejection and rejection.reason) == reason


@pytest.mark.parametrize("overrides", [{}, {"epoch": 1}, {"forced_recovery_id": "2027-01-01 5eed"}])
def test_obsolete_peer_is_told_to_migrate(overrides: dict[str, Any]) -> None:
    rejection = local_node(forced_recovery_id="2026").check_peer(peer_hello(version=7, **overrides))
    assert rejection.reason == "version"
    assert "Migrate with a backup" in rejection.text


def test_generated_hello_is_accepted_by_peer() -> None:
    hello = local_node().make_peer_hello(NODE_2)
    assert local_node(node=NODE_2).check_peer(hello) is None


@pytest.mark.parametrize(
    "hello",
    [pytest.param(peer_hello(), id="peer"), pytest.param(client_hello(), id="client")],
)
def test_hello_round_trips(hello: PeerHello | ClientHello) -> None:
    assert decode_hello(encode(hello)) == hello


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"\x98" + b"\x91" * 5000, id="deep nesting"),
        pytest.param(encode(["x"] * 1000), id="too many fields"),
        pytest.param(encode([102, 1, "x" * 200, 2, 1, ""]), id="long cluster name"),
        pytest.param(encode([102, 1, "demo", 2.5, 1, ""]), id="fractional node ID"),
        pytest.param(encode([102, 1, b"demo", 2, 1, ""]), id="binary cluster name"),
    ],
)  # fmt: skip
def test_malformed_hello_is_rejected(payload: bytes) -> None:
    with pytest.raises(HandshakeError):
        decode_hello(payload)


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        pytest.param(PeerWelcome(LATEST_FORMAT, NODE_2), None, id="valid"),
        pytest.param(PeerWelcome(LATEST_FORMAT, NODE_3), "node", id="wrong node"),
        pytest.param(PeerWelcome(LATEST_FORMAT + 1, NODE_2), "version", id="format mismatch"),
        pytest.param(HandshakeRejected("settings", "because"), "settings", id="rejection"),
    ],
)
def test_peer_reply_validation(reply: PeerWelcome | HandshakeRejected, reason: str | None) -> None:
    decoded = decode_peer_reply(encode(reply), NODE_2, local_node())
    assert (decoded.reason if isinstance(decoded, HandshakeRejected) else None) == reason


def test_unexpected_reply_type_raises() -> None:
    with pytest.raises(HandshakeError):
        decode_peer_reply(encode(peer_hello()), NODE_2, local_node())


@pytest.mark.parametrize(
    ("overrides", "suspect"),
    [
        pytest.param({}, None, id="lagging member"),
        pytest.param({"address": "old:7102"}, "old:7102", id="replaced under the same ID"),
        pytest.param({"sender": 4}, "127.0.0.1:7104", id="removed"),
        pytest.param({"sender": 4, "epoch": 1}, "127.0.0.1:7104", id="removed while running"),
        pytest.param({"epoch": 2}, "127.0.0.1:7101", id="the receiver is behind"),
        pytest.param({"forced_recovery_id": ""}, "127.0.0.1:7102", id="left out of a forced recovery"),
        pytest.param({"forced_recovery_id": "2027"}, "127.0.0.1:7101", id="the receiver was left out"),
    ],
)
def test_rejection_names_the_node_that_may_have_been_replaced(overrides: dict[str, Any], suspect: str | None) -> None:
    receiver = local_node(epoch=1, forced_recovery_id="2026", member_addresses={NODE_2: "127.0.0.1:7102"})
    text = receiver.check_peer(peer_hello(**{"forced_recovery_id": "2026", **overrides})).text
    assert re.findall(r"switch off the node at (\S+)", text) == ([suspect] if suspect else [])
