"""The settings, checks and removal tasks of the role grafana, against the stand-in for Grafana on the controller."""

import base64
import getpass
import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_lab.local.ports import allocate_ports
from prometheus.servers import wait_until
from tests.playbooks.test_monitoring_settings import run_play

pytestmark = pytest.mark.ansible

PASSWORD = "a password for the tests"


class Grafana:
    """A stand-in server, and the variables with which the role manages it."""

    def __init__(self, directory: Path) -> None:
        (port,) = allocate_ports(1)
        self.directory = directory
        self.url = f"http://127.0.0.2:{port}"
        self.config = directory / "grafana"
        self.data = self.config / "data"
        self.data.mkdir(parents=True)
        (directory / "password").write_text(PASSWORD)
        self.variables: dict[str, Any] = {
            "grafana_install_method": "standalone",
            "grafana_account": getpass.getuser(),
            "grafana_port": port,
            "grafana_config_dir": str(self.config),
            "grafana_admin_password_file": str(directory / "password"),
        }

    def play(self, *tasks: dict[str, Any], code: int = 0) -> str:
        facts = {"import_role": {"name": "cluster", "tasks_from": "facts"}}
        play = {"tasks": [facts, *tasks]}
        return " ".join(run_play(self.directory, play, "-e", json.dumps(self.variables), code=code).split())

    def configure(self) -> None:
        """Write the provisioning files, and the environment that the role gives the server."""
        environment = "{{ grafana_environment | combine(grafana_standalone_environment) | to_json }}"
        self.play(
            # The handler needs a service manager. Check mode would also skip the files.
            {"set_fact": {"grafana_has_service": False}},
            import_tasks("configure"),
            {"copy": {"content": environment, "dest": str(self.directory / "environment.json")}},
        )

    @contextmanager
    def run(self) -> Iterator[None]:
        environment = {name: str(value) for name, value in self._read_environment().items()}
        command = [sys.executable, str(Path(__file__).with_name("fake_grafana.py"))]
        with subprocess.Popen(command, env=environment | {"GF_SECURITY_ADMIN_PASSWORD": PASSWORD}) as process:
            try:
                wait_until(self._is_healthy, 60, "Grafana's startup")
                yield
            finally:
                process.kill()

    def _read_environment(self) -> Any:
        return json.loads((self.directory / "environment.json").read_text())

    def _is_healthy(self) -> bool:
        with suppress(urllib.error.URLError):
            return self.get("health") == {}
        return False

    def get(self, path: str, password: str = PASSWORD) -> Any:
        """Return the body of a successful response, and otherwise the status."""
        login = base64.b64encode(f"admin:{password}".encode()).decode()
        request = urllib.request.Request(f"{self.url}/api/{path}", headers={"Authorization": f"Basic {login}"})
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.code


def import_tasks(name: str) -> dict[str, Any]:
    return {"import_role": {"name": "grafana", "tasks_from": name}}


@pytest.fixture
def grafana(tmp_path: Path) -> Grafana:
    return Grafana(tmp_path)


def test_default_server_is_private_and_is_removed_without_traces(grafana: Grafana) -> None:
    grafana.configure()
    with grafana.run():
        assert grafana.get("search", password="wrong") == 401
        assert grafana.get("dashboards/home")["dashboard"]["uid"] == "paxos-overview"
        assert grafana.get("short-urls")["url"].startswith(f"{grafana.url}/")
        assert [source["uid"] for source in grafana.get("datasources")] == ["paxos-prometheus"]
    assert not (grafana.data / "plugins").exists()

    theirs = [grafana.config / "paxos/Paxos/theirs.json", grafana.config / "provisioning/dashboards/paxos.yml"]
    for file in theirs:
        file.write_text("{}")
    grafana.variables["grafana_install_method"] = "existing"
    grafana.play(import_tasks("destroy"))
    left = [path for path in grafana.config.rglob("*") if path.is_file() and path.parent != grafana.data]
    assert sorted(left) == theirs
    with grafana.run():
        assert grafana.get("datasources") == []


def test_data_source_of_an_earlier_release_is_removed(grafana: Grafana) -> None:
    grafana.configure()
    file = grafana.config / "provisioning/datasources/paxos.yml"
    file.write_text(file.read_text().replace("prune: true\n", ""))
    grafana.variables["grafana_install_method"] = "existing"
    with grafana.run():
        grafana.play(import_tasks("destroy"))
    with grafana.run():
        assert grafana.get("datasources") == []


def test_open_server_with_custom_dashboards_and_an_unusable_password(grafana: Grafana, tmp_path: Path) -> None:
    (tmp_path / "dashboards").mkdir()
    (tmp_path / "dashboards/shop.json").write_text('{"uid": "shop"}')
    grafana.variables |= {
        "grafana_anonymous": True,
        "grafana_dashboards": str(tmp_path / "dashboards"),
        "grafana_prometheus_url": f"{grafana.url}/unused",
    }
    grafana.configure()
    with grafana.run():
        assert grafana.get("dashboards/home") != 500
        (grafana.data / "grafana.db").write_text("changed")
        assert grafana.get("search") == [{"uid": "shop"}]
        output = grafana.play(import_tasks("verify"), code=2)
    assert "Grafana rejects the password" in output
    assert PASSWORD not in output
