"""The downloads and listen addresses of the monitoring roles, tested on the controller."""

import hashlib
import json
import re
import socket
import sys
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.playbooks.test_playbooks import ANSIBLE, find_program, run

pytestmark = pytest.mark.ansible


def run_play(directory: Path, play: dict[str, Any], *options: str, code: int = 0) -> str:
    host = {
        "ansible_connection": "local",
        "ansible_python_interpreter": sys.executable,
        "ansible_host": "127.0.0.2",
        "paxosnode_id": 1,
        "cluster_base_port": "standard",
    }
    inventory, playbook = directory / "hosts.json", directory / "site.yml"
    inventory.write_text(json.dumps({group: {"hosts": {"node1": host}} for group in ("paxosnodes", "monitoring")}))
    playbook.write_text(json.dumps([{"hosts": "all", "gather_facts": False, **play}]))
    return run(find_program("ansible-playbook"), "-i", str(inventory), str(playbook), *options, code=code)


@pytest.mark.parametrize(
    ("listing", "is_valid"),
    [("{}", True), ("{}  dist/grafana_1_linux_amd64.tar.gz\n", True), ("0" * 64 + "  dist/a\n", False), ("", False)],
    ids=["digest only", "build path", "wrong digest", "empty"],
)
def test_archive_is_verified_against_its_own_checksum_file(tmp_path: Path, listing: str, is_valid: bool) -> None:
    (tmp_path / "grafana.tar.gz").write_bytes(b"archive")
    (tmp_path / "grafana.tar.gz.sha256").write_text(listing.format(hashlib.sha256(b"archive").hexdigest()))
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/grafana.tar.gz"
        play = {
            "environment": {"no_proxy": "*"},
            "vars": {"cluster_archive": {"name": "grafana", "source": url, "checksum": f"sha256:{url}.sha256"}},
            "tasks": [{"import_role": {"name": "cluster", "tasks_from": "fetch_archive"}}],
        }
        try:
            output = run_play(
                tmp_path, play, "-e", f"cluster_archive_file={tmp_path}/cache/grafana.tar", code=0 if is_valid else 2
            )
        finally:
            server.shutdown()
    assert (tmp_path / "cache/grafana.tar").exists() == is_valid
    assert ("cannot fetch and verify" in output) != is_valid


@pytest.mark.parametrize(
    ("loopback", "prometheus", "grafana"), [("true", "127.0.0.1", "127.0.0.1"), ("false", "127.0.0.1", "127.0.0.2")]
)
def test_one_variable_selects_loopback(tmp_path: Path, loopback: str, prometheus: str, grafana: str) -> None:
    """The failover test's link must lead to the address on which Grafana listens."""
    message = "{{ prometheus_flags[0] }},{{ grafana_environment.GF_SERVER_HTTP_ADDR }},{{ crash_test_grafana_url }}"
    roles = ("cluster", "prometheus", "grafana", "crash_test")
    play = {
        "vars_files": [f"{ANSIBLE}/roles/{role}/{kind}/main.yml" for role in roles for kind in ("defaults", "vars")],
        "tasks": [{"import_role": {"name": "cluster", "tasks_from": "facts"}}, {"debug": {"msg": message}}],
    }
    with socket.create_server((grafana, 0)) as listener:
        port = listener.getsockname()[1]
        output = run_play(tmp_path, play, "-e", f"cluster_monitoring_loopback={loopback} grafana_port={port}")
    assert re.search(rf"address={prometheus}:9090,{grafana},http://{grafana}:{port}\b", output)
