"""Tests for the live UI's page."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from paxos_twisted.config.config import ConfigError, load, make_config
from paxos_twisted.server.web.live_ui import LiveUi


def test_csp_uses_wildcard_for_unsupported_hosts(tmp_path: Path) -> None:
    text = make_config(1, ports=[(7101, 7201), (7102, 7202), (7103, 7203)])
    path = tmp_path / "cluster.yml"
    path.write_text(text.replace("127.0.0.1:7201", "db_1:7201").replace("127.0.0.1:7202", '"[::1]:7202"'))
    ((_, policy),) = LiveUi(load(path), Clock(), lambda: None).render_page(Mock()).headers
    assert policy.endswith("connect-src 'self' http://*:7201 http://*:7202 http://127.0.0.1:7203")


def test_page_links_only_to_http_grafana_url(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yml"
    path.write_text(make_config(1, extra_config="grafana_url: https://monitor/grafana\n"))
    assert '"grafana":"https://monitor/grafana"' in str(
        LiveUi(load(path), Clock(), lambda: None).render_page(Mock()).body
    )
    path.write_text(make_config(1, extra_config="grafana_url: javascript:alert(1)\n"))
    with pytest.raises(ConfigError, match=r"grafana_url.*https://"):
        load(path)
