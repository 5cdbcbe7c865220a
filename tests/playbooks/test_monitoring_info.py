"""Detection of monitoring services and configuration files that the roles do not own."""

import hashlib
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.playbooks.test_inventory_checks import load_module

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"

pytestmark = pytest.mark.ansible


@pytest.fixture(scope="module")
def module() -> Any:
    return load_module(ANSIBLE / "library/paxos_monitoring_info.py")


@pytest.mark.parametrize(
    ("content", "is_foreign"),
    [
        ("# Written by ansible/deploy.yml.\n", False),
        ("# Prometheus for Paxos-Twisted. From an earlier release.\n", False),
        ("package default", False),
        ("package default, edited", True),
        ("", True),
    ],
)
def test_only_marked_or_unedited_files_are_replaced(
    module: Any, tmp_path: Path, content: str, is_foreign: bool
) -> None:
    path = tmp_path / "prometheus.yml"
    assert not module.is_foreign_file(path, [])
    path.write_text(content)
    assert module.is_foreign_file(path, [hashlib.md5(b"package default").hexdigest()]) is is_foreign


def test_server_without_files_is_detected_by_its_port(module: Any, tmp_path: Path) -> None:
    service = {"marker": tmp_path / "missing", "names": [], "paths": []}
    with socket.socket() as server:
        server.bind(("0.0.0.0", 0))
        port = server.getsockname()[1]
        assert module.find_installation(service, port) == []
        server.listen()
        assert module.find_installation(service, port) == [f"a listener on port {port}"]
