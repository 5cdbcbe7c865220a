"""Tests for `paxosctl` behavior that needs no running cluster."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.cli.main import cli
from paxos_twisted.config.config import load, parse
from paxos_twisted.config.effective import render_effective
from paxos_twisted_lab.commands.main import cli as cluster_cli


def invoke(*args: object, env: dict[str, str | None] | None = None) -> Result:
    """Run paxosctl in this process."""
    unset: dict[str, str | None] = {"PAXOS_CONFIG": None, "PAXOS_OUTPUT": None}
    return CliRunner().invoke(cli, [str(arg) for arg in args], env=unset | (env or {}))


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Generate a configuration and its certificates."""
    path = tmp_path / "cluster.yml"
    assert invoke("config", "generate", "--out", path).exit_code == 0
    return path


def test_generated_config_passes_validation(tmp_path: Path) -> None:
    generated = invoke("config", "generate", "-f", 2, "--cluster", "five", "--profile", "lab")
    path = tmp_path / "c.yml"
    path.write_text(generated.stdout)
    assert len(load(path).members) == 5
    result = invoke("config", "check", path)
    assert result.exit_code == 0
    assert "ok: 5 nodes in cluster five, failure tolerance 2 (multipaxos, bank, profile lab" in result.stdout


def test_generate_assigns_one_node_per_host() -> None:
    generated = invoke("config", "generate", "--hosts", "10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4,10.0.0.5")
    assert [str(node.address) for node in parse(generated.stdout).nodes] == [f"10.0.0.{n}:730{n}" for n in range(1, 6)]
    assert invoke("config", "generate", "--hosts", "10.0.0.1,10.0.0.2", "-f", 1).exit_code == 2


def test_generate_accepts_the_file_option_of_the_chat_assignment(tmp_path: Path) -> None:
    assert invoke("config", "generate", "-f", 2, "-c", tmp_path / "chat.yml").exit_code == 0
    assert len(load(tmp_path / "chat.yml").members) == 5


@pytest.mark.parametrize("option", ["-loss", "-timeout"])
def test_generate_says_where_test_options_belong(option: str) -> None:
    result = invoke("config", "generate", option, 0.1)
    assert result.exit_code == 2
    assert "chatclient" in result.stderr


def test_generate_does_not_overwrite(config: Path) -> None:
    before = config.read_bytes()
    result = invoke("config", "generate", "--out", config)
    assert result.exit_code == 1
    assert "exists" in result.stderr
    assert config.read_bytes() == before


def test_effective_config_round_trips(config: Path) -> None:
    text = invoke("config", "check", config, "--effective").stdout
    (config.parent / "effective.yml").write_text(text)
    assert load(config.parent / "effective.yml").shared == load(config).shared


def test_check_accepts_alternate_path(config: Path, tmp_path: Path) -> None:
    temp_path = tmp_path / "new" / "validated.tmp"
    temp_path.parent.mkdir()
    temp_path.write_bytes(config.read_bytes())
    assert invoke("config", "check", temp_path, "--as", config).exit_code == 0


def test_check_reports_all_errors_with_locations(config: Path) -> None:
    config.write_text(config.read_text().replace("profile: default", "profle: default").replace("id: 3", "id: 2"))
    result = invoke("config", "check", config)
    assert result.exit_code == 2
    assert result.stdout == ""
    problems = result.stderr.splitlines()
    assert any("profle" in line and 'did you mean "profile"' in line for line in problems)
    assert any("nodes[2]" in line for line in problems)
    assert all(line.startswith(f"{config}:") for line in problems)


def test_check_reports_errors_as_json(config: Path) -> None:
    config.write_text("cluster: x\n")
    result = invoke("config", "check", config, "--output", "json")
    assert result.exit_code == 2
    report = json.loads(result.stdout)
    assert report["ok"] is False
    assert report["problems"]


@pytest.mark.parametrize(
    ("args", "code", "text"),
    [
        pytest.param(["status"], 2, "no cluster.yml found", id="no configuration"),
        pytest.param(["-c", "/nowhere.yml", "status"], 2, "/nowhere.yml: cannot be read", id="missing file"),
        pytest.param(["-c", "CONFIG", "metrics", "9"], 2, "Unknown node '9'; expected 1, 2, 3", id="unknown node"),
        pytest.param(["-c", "CONFIG", "metrics", "all"], 2, "a single node", id="metrics of all"),
        pytest.param(["-c", "CONFIG", "fault", "1", "set"], 2, "at least one RULE", id="a fault without a rule"),
        pytest.param(["-c", "CONFIG", "fault", "1", "clear", "x"], 2, "take none", id="clearing with a rule"),
        pytest.param(
            ["-c", "CONFIG", "--timeout", "5", "status"], 2, "is not a duration", id="duration without a unit"
        ),
        pytest.param(["config", "generate", "-f", "9"], 2, "range", id="a cluster that is too large"),
    ],
)
def test_invalid_arguments_produce_usage_error(
    config: Path, monkeypatch: pytest.MonkeyPatch, args: list[str], code: int, text: str
) -> None:
    monkeypatch.chdir("/")
    result = invoke(*[str(config) if arg == "CONFIG" else arg for arg in args])
    assert result.exit_code == code
    assert text in result.stderr
    assert result.stdout == ""


@pytest.mark.parametrize("source", ["option", "environment", "directory", "local cluster"])
def test_config_is_discovered(config: Path, monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    monkeypatch.chdir(config.parent if source == "directory" else "/")
    if source == "local cluster":
        monkeypatch.setenv("PAXOS_CLUSTER_DIR", str(config.parent))
    args = ["-c", config] if source == "option" else []
    env: dict[str, str | None] = {"PAXOS_CONFIG": str(config)} if source == "environment" else {}
    result = invoke(*args, "leader", env=env)
    assert result.exit_code == 4  # The configuration was found, but no node is running.
    assert "no leader is reachable from here" in result.stderr


def test_leader_commands_fail_with_leaderless_engine(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yml"
    invoke("config", "generate", "--engine", "epaxos", "--out", path)
    result = invoke("-c", path, "leader")
    assert (result.exit_code, result.stderr) == (1, "engine epaxos has no leader; every node serves clients\n")
    kill_result = CliRunner().invoke(cluster_cli, ["kill", "leader", "--dir", str(tmp_path)])
    assert kill_result.exit_code == 2
    assert "specify a node: 1, 2, 3" in kill_result.stderr


def test_stopped_cluster_is_reported_as_unreachable(config: Path) -> None:
    # Another cluster may be running on the default address.
    config.write_text(config.read_text().replace("127.0.0.1", "127.77.0.1"))
    result = invoke("-c", config, "status")
    assert result.exit_code == 4
    assert result.stdout.count("connection refused") == 3
    verify_result = invoke("-c", config, "--output", "json", "verify", "--wait", "100ms")
    assert verify_result.exit_code == 4
    assert json.loads(verify_result.stdout)["verdict"] == "unknown"
    snapshot_result = invoke("-c", config, "snapshot", "2")
    assert snapshot_result.exit_code == 1
    assert "connection refused" in snapshot_result.stdout


def test_revocation_is_not_sent_to_the_revoked_node(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An attacker at that node's address could falsely acknowledge the revocation."""
    contacted: list[int] = []
    monkeypatch.setattr(AdminClient, "post", lambda api, *args: contacted.append(api.node))
    assert invoke("-c", config, "user", "revoke-credentials", "node-1").exit_code == 0
    assert contacted == [2]


@pytest.mark.parametrize(
    ("options", "engine", "tolerated", "is_opened"),
    [
        ("--application auction --profile lab -f 1", "primary-backup", 2, True),
        ("--application auction --profile lab -f 1 --engine primary-backup", "primary-backup", 2, True),
        ("--application auction --profile lab --engine multipaxos", "multipaxos", 1, False),
        ("--application auction --engine primary-backup", "primary-backup", 1, False),
        ("--application auction", "multipaxos", 1, False),
        ("--profile lab --engine primary-backup", "primary-backup", 1, False),
    ],
)
def test_only_a_lab_auction_gives_up_the_quorum(options: str, engine: str, tolerated: int, is_opened: bool) -> None:
    config = parse(CliRunner().invoke(cli, ["config", "generate", *options.split()]).stdout)
    assert config.shared.engine == engine
    assert config.shared.count_tolerated_failures(len(config.nodes)) == tolerated
    assert (config.auction.duration is not None) == is_opened
    assert parse(render_effective(config)).auction == config.auction


def test_lab_auction_starts_with_one_node_and_a_client_port() -> None:
    options = "--application auction --profile lab --base-port 9000"
    config = parse(CliRunner().invoke(cli, ["config", "generate", *options.split()]).stdout)
    assert config.addresses == {1: "127.0.0.1:9001"}
    assert str(config.auction.service_address) == "127.0.0.1:9000"


def test_existing_lab_auction_keeps_its_meaning() -> None:
    config = parse("{cluster: a, application: auction, profile: lab, nodes: [{id: 1, address: 'a:1', data_dir: d}]}")
    assert config.shared.engine == "multipaxos"
    assert config.auction.duration is None


def test_lab_chat_is_written_as_json_and_pipelines_proposals(tmp_path: Path) -> None:
    path = tmp_path / "config.json"
    CliRunner().invoke(cli, ["config", "generate", "--application", "chat", "--profile", "lab", "-c", str(path)])
    assert json.loads(path.read_text())["application"] == "chat"
    assert parse(path.read_text()).settings.alpha > 1
