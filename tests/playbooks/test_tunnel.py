"""The planned tunnel covers what the controller cannot reach."""

import pytest

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

tunnel = load_module(ANSIBLE / "plugins/filter" / "tunnel.py")

NODES = [{"id": 1, "address": "a:1", "http": "a:2"}, {"id": 2, "address": "[fd00::2]:1", "http": "[fd00::2]:2"}]
FORWARDS = ["103:a:1", "104:a:2", "105:[fd00::2]:1", "106:[fd00::2]:2"]


@pytest.mark.parametrize(
    ("reachable", "grafana", "expected"),
    [
        pytest.param("", "m:3", ["100:m:3", *FORWARDS], id="only SSH"),
        pytest.param("a:1 [fd00::2]:1 m:3", "m:3", FORWARDS, id="one port blocked"),
        pytest.param("a:1 a:2 m:3", "m:3", [], id="one node down"),
        pytest.param("a:1 a:2 127.0.0.1:3", "127.0.0.1:3", ["100:127.0.0.1:3"], id="loopback"),
    ],
)
def test_plan(monkeypatch: pytest.MonkeyPatch, reachable: str, grafana: str, expected: list[str]) -> None:
    monkeypatch.setattr(tunnel, "_probe", lambda address: address if address in reachable.split() else "")
    plan = tunnel.plan_tunnel(NODES, {"grafana": f"http://{grafana}", "prometheus": ""}, 100)
    assert plan["services"] + plan["nodes"] == expected
    assert plan["urls"]["grafana"] == ("http://127.0.0.1:100" if plan["services"] else f"http://{grafana}")


def test_running_node_behind_a_firewall_needs_the_tunnel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tunnel, "_probe", lambda address: address if address.startswith("a:") else "")
    assert tunnel.plan_tunnel(NODES, {}, 100, running_ids=[1, 2])["nodes"] == FORWARDS
