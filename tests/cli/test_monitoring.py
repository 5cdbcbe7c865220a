"""Tests of `paxosctl monitoring`."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml
from click.testing import CliRunner, Result

from paxos_twisted.admin import monitoring_files
from paxos_twisted.cli import monitoring
from paxos_twisted.cli.main import cli
from paxos_twisted_lab.local.ports import allocate_ports
from prometheus.servers import PrometheusClient, run_server
from tests.environments import build_wheel, install_wheel

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.integration


def paxosctl(*args: str) -> Result:
    return CliRunner().invoke(cli, args, env={"PAXOS_CONFIG": "cluster.yml"}, catch_exceptions=False)


def read_tree(directory: str = "out") -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in Path(directory).rglob("*") if path.is_file()}


@pytest.fixture
def stopped_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    port = os.environ["PAXOS_BASE_PORT"]
    assert paxosctl("config", "generate", "--out", "cluster.yml", "--base-port", port).exit_code == 0


@pytest.mark.usefixtures("stopped_cluster")
class TestFiles:
    def test_keys_are_neither_copied_nor_opened_to_others(self) -> None:
        assert "paxosctl cert issue prometheus" in paxosctl("monitoring", "out").stdout
        paxosctl("cert", "issue", "prometheus")
        modes = {path: path.stat().st_mode for path in Path("certs").glob("**")}
        assert "cert issue" not in paxosctl("monitoring", "out").stdout
        assert modes == {path: path.stat().st_mode for path in Path("certs").glob("**")}
        assert not any(b"PRIVATE KEY-----" in data for data in read_tree().values())

    def test_options_are_remembered_until_reset(self) -> None:
        paxosctl("monitoring", "out")
        defaults = read_tree()
        paxosctl("monitoring", "out", "--datasource-uid=mine", "--cert-dir=/c", "--runbook-url=https://wiki.test/r")
        assert "is up to date" in paxosctl("monitoring", "out").stdout
        files = read_tree()
        assert not any(b"paxos-prometheus" in data for data in files.values())
        assert b'"uid": "mine"' in files["out/grafana/dashboards/Paxos/overview.json"]
        assert b"key_file: /c/prometheus.key" in files["out/scrape_configs.yml"]
        assert b'"https://wiki.test/r#paxosnoleader"' in files["out/rules/paxos-alerts.yml"]
        paxosctl("monitoring", "out", "--datasource-uid=", "--cert-dir=", "--runbook-url=")
        assert read_tree() == defaults

    def test_interrupted_upgrade_is_completed(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name in ("prometheus", "grafana"):
            shutil.copytree(ROOT / name, Path("old", name))
        for name in ("retired", "paxos-alerts", "paxos-recording"):
            Path(f"old/prometheus/rules/{name}.yml").write_text("#\ngroups: []\n")
        with monkeypatch.context() as patch:
            patch.setattr(monitoring_files, "RESOURCE_DIR", Path("old").absolute())
            paxosctl("monitoring", "out")
        Path("out/rules/mine.yml").write_text("groups: []\n")
        replace_file = monitoring.replace_file

        def interrupt(path: Path, data: bytes) -> None:
            replace_file(path, data)
            if path.name == "paxos-alerts.yml":
                raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(monitoring, "replace_file", interrupt)
            assert paxosctl("monitoring", "out", "--runbook-url=https://wiki.test/r").exit_code == 130
        assert paxosctl("monitoring", "out", "--runbook-url=").exit_code == 0
        assert sorted(os.listdir("out/rules")) == ["mine.yml", "paxos-alerts.yml", "paxos-recording.yml"]
        assert "record:" in Path("out/rules/paxos-recording.yml").read_text()

    @pytest.mark.parametrize("name", ["prometheus.yml", "targets/paxosnode.yml"])
    @pytest.mark.parametrize("has_run", [False, True])
    def test_file_of_the_user_is_kept(self, name: str, has_run: bool) -> None:
        Path("out/targets").mkdir(parents=True)
        if has_run:
            paxosctl("monitoring", "out")
        with Path("out", name).open("a") as file:
            file.write("# Mine\n")
        before = read_tree()
        result = paxosctl("monitoring", "out")
        assert result.exit_code == 1
        assert f"{name}. Move them away" in result.stderr
        assert read_tree() == before

    def test_directory_of_another_cluster_is_refused(self) -> None:
        paxosctl("monitoring", "out")
        config = Path("cluster.yml")
        config.write_text(re.sub(r"(?m)^cluster: .*", "cluster: other", config.read_text()))
        assert "not other; choose another directory" in paxosctl("monitoring", "out").stderr


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("installed")
    return install_wheel(build_wheel(ROOT, directory), directory / "venv")


def test_installed_package_has_every_page(python: Path, tmp_path: Path) -> None:
    for args in (["guide"], ["guide", "monitoring"], ["guide", "containers"], ["guide", "changelog"]):
        output = subprocess.check_output([python, "-m", "paxos_twisted.cli.main", *args], cwd=tmp_path, text=True)
        assert output == paxosctl(*args).stdout


@pytest.mark.skipif(not (shutil.which("prometheus") and shutil.which("promtool")), reason="requires Prometheus")
@pytest.mark.parametrize("security", ["tls", "plaintext"])
def test_existing_prometheus_monitors_a_cluster(python: Path, tmp_path: Path, security: str) -> None:
    def run(*args: str) -> str:
        command = [python, "-m", "paxos_twisted.cli.main", "--config", "cluster.yml", *args]
        return subprocess.check_output(command, cwd=tmp_path, text=True)

    run("config", "generate", "--out", "cluster.yml", "--base-port", os.environ["PAXOS_BASE_PORT"])
    cluster = tmp_path / "cluster.yml"
    cluster.write_text(yaml.safe_dump(yaml.safe_load(cluster.read_text()) | {"security": security}))
    if security == "tls":
        run("cert", "issue", "prometheus")
    out = tmp_path / "my files"
    steps = json.loads(run("monitoring", out.name, "--output", "json"))["steps"]
    (entries,) = re.findall(r"(?s)  rule_files:.*?(?=\nPrometheus)", "\n".join(steps))
    config = {"global": {"scrape_interval": "1h", "scrape_timeout": "1m", "evaluation_interval": "1h"}}
    config |= yaml.safe_load(entries)
    if "version 2.42." in subprocess.check_output(["prometheus", "--version"], stderr=subprocess.STDOUT, text=True):
        config |= yaml.safe_load(Path(config.pop("scrape_config_files")[0]).read_text())
    (tmp_path / "own.yml").write_text(yaml.safe_dump(config))
    subprocess.run(["promtool", "check", "config", tmp_path / "own.yml", out / "prometheus.yml"], check=True)

    (port,) = allocate_ports(1)
    api = PrometheusClient(port, out)
    server = ["prometheus", f"--config.file={tmp_path}/own.yml", f"--storage.tsdb.path={tmp_path}/tsdb"]
    server += [f"--web.listen-address=127.0.0.1:{port}", f"--web.external-url={api.address}"]
    server += [f"--web.user-assets={out}/runbooks"]
    entry_point = "from paxos_twisted.server.__main__ import main; main()"
    with (
        run_server(server, tmp_path / "prometheus.log", lambda: api.get("status/runtimeinfo")),
        subprocess.Popen(
            [python, "-c", entry_point, "--config=cluster.yml", "--node-id=1", "--init"], cwd=tmp_path
        ) as node,
    ):
        try:
            api.wait('count_over_time(paxos_node_info{cluster!="", node="1"}[1m]) > 3', 120)
            api.wait('ALERTS{alertname="PaxosQuorumLost"}', 120)  # The other two nodes never start.
        finally:
            node.kill()
        alert = next(each for each in api.get("alerts")["alerts"] if each["labels"]["alertname"] == "PaxosQuorumLost")
        with urlopen(alert["annotations"]["runbook_url"]) as response:
            assert 'id="paxosquorumlost"' in response.read().decode()
    assert "PaxosQuorumLost" in run(*alert["annotations"]["runbook_command"].split()[1:])
