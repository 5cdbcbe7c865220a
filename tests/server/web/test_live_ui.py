"""A browser may ask all nodes for the live page, whatever their addresses are."""

from pathlib import Path
from unittest.mock import Mock

from twisted.internet.task import Clock

from paxos_twisted.config.config import load, make_config
from paxos_twisted.server.web.live_ui import Live


def test_hosts_that_a_policy_cannot_name_are_allowed_by_their_ports(tmp_path: Path) -> None:
    text = make_config(1, ports=[(7101, 7201), (7102, 7202), (7103, 7203)])
    path = tmp_path / "cluster.yml"
    path.write_text(text.replace("127.0.0.1:7201", "db_1:7201").replace("127.0.0.1:7202", '"[::1]:7202"'))
    ((_, policy),) = Live(load(path), Clock()).page(Mock()).headers
    assert policy.endswith("connect-src 'self' http://*:7201 http://*:7202 http://127.0.0.1:7203")
