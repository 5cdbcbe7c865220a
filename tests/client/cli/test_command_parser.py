"""Tests for parsing addresses, cluster files, commands and durations, and for cluster discovery."""

from pathlib import Path

import click
import pytest

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.cli import InputError
from paxos_twisted.common import text_input
from paxos_twisted.common.address import Address
from paxos_twisted.config.render import make_config
from paxos_twisted_client.cli.cli_options import ClientSettings, DurationType, parse_addresses
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.cluster_file import ClusterTarget, read_cluster_file


def test_addresses_are_deduplicated_in_order() -> None:
    assert parse_addresses("b:2, a:1 ,,b:2") == (Address("b", 2), Address("a", 1))
    with pytest.raises(ValueError, match="no address"):
        parse_addresses(" , ")
    with pytest.raises(ValueError, match="allowed"):
        parse_addresses(",".join(f"a:{port}" for port in range(1, 100)))


CONFIG_TEXT = """
cluster: demo
engine: multipaxos
application: bank
nodes:
  - {id: 1, address: 127.0.0.1:7101, http: 127.0.0.1:7201, data_dir: data/1}
  - {id: 2, address: 127.0.0.1:7102}
"""


@pytest.fixture
def config_path(tmp_path: Path) -> Path:
    path = tmp_path / "cluster.yml"
    path.write_text(CONFIG_TEXT)
    return path


def test_cluster_file(config_path: Path) -> None:
    addresses = Address("127.0.0.1", 7101), Address("127.0.0.1", 7102)
    assert read_cluster_file(config_path) == ClusterTarget("demo", "bank", addresses, config_path.parent / "certs")
    config_path.write_text(CONFIG_TEXT + "security: plaintext\n")
    assert read_cluster_file(config_path) == ClusterTarget("demo", "bank", addresses)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        pytest.param(CONFIG_TEXT, "", "the file is empty", id="an empty file"),
        pytest.param(CONFIG_TEXT, "a: b: c", r"cluster.yml:1: mapping values are not allowed here", id="not YAML"),
        pytest.param("cluster: demo\n", "", "not a complete cluster configuration; it lacks cluster", id="no name"),
        pytest.param("demo", "3", "cluster: expected a name, found 3", id="a name that is a number"),
        pytest.param(
            "bank", "casino", 'application: expected one of .*bank.*, found "casino"', id="an unknown application"
        ),
        pytest.param("nodes:", "knots:", "it lacks nodes", id="no nodes"),
        pytest.param(
            "address: 127.0.0.1:7102", "port: 7102", r"nodes\[1\].address: expected host:port", id="no address"
        ),
        pytest.param("7102}", "7102x}", r"nodes\[1\].address: .*is not a port number", id="a wrong address"),
        pytest.param("{id: 2, address: 127.0.0.1:7102}", "two", r"nodes\[1\].address", id="a scalar node"),
    ],
)
def test_invalid_cluster_file_is_rejected(config_path: Path, old: str, new: str, message: str) -> None:
    config_path.write_text(CONFIG_TEXT.replace(old, new))
    with pytest.raises(text_input.FileError, match=message) as raised:
        read_cluster_file(config_path)
    assert str(raised.value).startswith(str(config_path))


def test_missing_cluster_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(text_input.FileError, match="No such file"):
        read_cluster_file(tmp_path / "none.yml")


@pytest.mark.parametrize(
    ("line", "op"),
    [
        ("balance 17", BankOp(BALANCE, 17)),
        ("deposit 17 100", BankOp(DEPOSIT, 17, 100)),
        ("d 17 10_000", BankOp(DEPOSIT, 17, 10_000)),
        ("WITHDRAW 17 50", BankOp(WITHDRAW, 17, 50)),
        ("withdraw 17 -50", BankOp(WITHDRAW, 17, -50)),
        ("transfer 17 18 20", BankOp(TRANSFER, 17, 20, 18)),
    ],
)
def test_complete_transaction_is_parsed(line: str, op: BankOp) -> None:
    builder = CommandBuilder.from_tokens(BANK_CLI, line.split())
    assert builder.next_missing() is None
    assert builder.build_op() == op


@pytest.mark.parametrize(
    ("line", "responses", "op"),
    [
        pytest.param(
            "",
            [("account", "17"), ("kind", "deposit"), ("amount", "100")],
            BankOp(DEPOSIT, 17, 100),
            id="empty line",
        ),
        pytest.param("17", [("kind", "b")], BankOp(BALANCE, 17), id="account only"),
        pytest.param("deposit", [("account", "17"), ("amount", "5")], BankOp(DEPOSIT, 17, 5), id="command only"),
        pytest.param("deposit 17", [("amount", "5")], BankOp(DEPOSIT, 17, 5), id="no amount"),
        pytest.param("t 17", [("to", "18"), ("amount", "5")], BankOp(TRANSFER, 17, 5, 18), id="no destination"),
    ],
)
def test_missing_arguments_are_prompted_for(line: str, responses: list[tuple[str, str]], op: BankOp) -> None:
    builder = CommandBuilder.from_tokens(BANK_CLI, line.split())
    for field, text in responses:
        assert builder.next_missing() == field
        builder.fill(field, text)
    assert builder.next_missing() is None
    assert builder.build_op() == op


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("depsoit 17 100", "unknown command 'depsoit'; did you mean deposit"),
        ("steal 17 100", "unknown command 'steal'; expected one of balance, deposit"),
        ("hlep", "unknown command 'hlep'; did you mean help"),
        ("17 100", "start with the transaction, e.g. deposit 17 100"),
        ("balance 17 100", "too many arguments; usage: balance ACCOUNT"),
        ("transfer 1 2 3 4", "too many arguments; usage: transfer ACCOUNT TO AMOUNT"),
        ("deposit x 100", "account: 'x' is not an integer"),
        ("deposit 17 1.5", "amount: '1.5' is not an integer"),
        ("deposit -1 5", "account: -1 is not an account number"),
        ("deposit 9007199254740992 5", "is not an account number"),
        ("deposit 1 9223372036854775808", "is out of range"),
    ],
)
def test_invalid_transaction_is_rejected(line: str, message: str) -> None:
    with pytest.raises(InputError, match=message):
        CommandBuilder.from_tokens(BANK_CLI, line.split())


@pytest.mark.parametrize(
    ("text", "seconds"), [("250ms", 0.25), ("1s", 1.0), ("1.5s", 1.5), ("2m", 120.0), ("1w", 7 * 86_400)]
)
def test_duration_is_parsed(text: str, seconds: float) -> None:
    assert DurationType().convert(text, None, None) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "1", "s", "-1s", "0s", "1 h", "1e3s"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter, match="is not a duration"):
        DurationType().convert(text, None, None)


A, B = (Address("a", 1),), (Address("b", 1),)


@pytest.mark.parametrize(
    ("options", "environment", "addresses"),
    [
        pytest.param(
            {"endpoints": "a:1"}, {"PAXOS_ENDPOINTS": "b:1"}, A, id="the command line wins over the environment"
        ),
        pytest.param({"endpoints": "a:1", "config": "none.yml"}, {}, A, id="--endpoints wins over --config"),
        pytest.param({"endpoints": "a:1"}, {"PAXOS_CONFIG": "none.yml"}, A, id="--endpoints wins over PAXOS_CONFIG"),
        pytest.param({}, {"PAXOS_ENDPOINTS": "b:1"}, B, id="PAXOS_ENDPOINTS"),
    ],
)
def test_endpoint_precedence(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    options: dict[str, str],
    environment: dict[str, str],
    addresses: tuple[Address, ...],
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG"):
        monkeypatch.delenv(name, raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    settings = ClientSettings()
    settings.update(options)
    assert settings.resolve_target("bank") == ClusterTarget("local", "bank", addresses)


@pytest.mark.parametrize(
    ("options", "environment", "cluster"),
    [
        pytest.param({"config": Path("cluster.yml")}, {}, "demo", id="--config"),
        pytest.param({}, {}, "demo", id="a discovered file"),
        pytest.param({"plaintext": True}, {"PAXOS_CONFIG": "cluster.yml"}, "demo", id="a named file without TLS"),
        pytest.param({"plaintext": True}, {}, "local", id="no discovery without TLS"),
        pytest.param({"cluster": "other"}, {}, "other", id="--cluster"),
        pytest.param({}, {"PAXOS_CLUSTER": "other"}, "other", id="PAXOS_CLUSTER"),
    ],
)
def test_cluster_name_with_endpoints(
    monkeypatch: pytest.MonkeyPatch,
    config_path: Path,
    options: dict[str, object],
    environment: dict[str, str],
    cluster: str,
) -> None:
    monkeypatch.chdir(config_path.parent)
    for name in ("PAXOS_CONFIG", "PAXOS_CLUSTER", "PAXOS_PLAINTEXT"):
        monkeypatch.setenv(name, environment.get(name, ""))
    settings = ClientSettings()
    settings.update({"endpoints": "a:1"} | options)
    assert settings.resolve_target("bank") == ClusterTarget(cluster, "bank", A)


def test_selected_node_comes_first(monkeypatch: pytest.MonkeyPatch, config_path: Path) -> None:
    monkeypatch.chdir(config_path.parent)
    monkeypatch.delenv("PAXOS_CONFIG", raising=False)
    monkeypatch.setenv("PAXOS_ENDPOINTS", "b:1")
    settings = ClientSettings()
    settings.update({"node": 2})
    assert [address.port for address in settings.resolve_target("bank").addresses] == [7102, 7101]
    settings.update({"node": 0})
    with pytest.raises(click.UsageError, match="there is no node 0; expected one of 1, 2"):
        settings.resolve_target("bank")


def test_config_is_found_in_working_directory(monkeypatch: pytest.MonkeyPatch, config_path: Path) -> None:
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(config_path.parent)
    assert len(ClientSettings().resolve_target("bank").addresses) == 2
    with pytest.raises(click.UsageError, match="runs bank; use bankclient"):
        ClientSettings().resolve_target("kv")


def test_cluster_is_selected_by_application(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG", "PAXOS_CLUSTER_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    for cluster_name, application in ("local", "bank"), ("kv", "kv"):
        path = tmp_path / "clusters" / cluster_name / "cluster.yml"
        path.parent.mkdir(parents=True)
        path.write_text(make_config(application=application, cluster=cluster_name))
    assert [ClientSettings().resolve_target(name).cluster for name in ("kv", "bank")] == ["kv", "local"]
    (tmp_path / "notes" / "old").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "notes" / "old")  # Discovery also searches parent directories.
    assert [ClientSettings().resolve_target(name).cluster for name in ("kv", "bank")] == ["kv", "local"]
    with pytest.raises(click.UsageError, match="start another cluster: paxoscluster up --application chat"):
        ClientSettings().resolve_target("chat")
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("directory", ["clusters/local", "elsewhere"])
def test_paxoscluster_config_is_discovered(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path, directory: str
) -> None:
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG", "PAXOS_CLUSTER_DIR"):
        monkeypatch.delenv(name, raising=False)
    if directory != "clusters/local":
        monkeypatch.setenv("PAXOS_CLUSTER_DIR", directory)
    monkeypatch.chdir(tmp_path)
    path = tmp_path / directory / "cluster.yml"
    path.parent.mkdir(parents=True)
    path.write_text(CONFIG_TEXT)
    assert len(ClientSettings().resolve_target("bank").addresses) == 2
    assert capsys.readouterr() == ("", "")
    Path("cluster.yml").write_text(CONFIG_TEXT.replace("demo", "newer"))
    settings = ClientSettings()
    assert [settings.resolve_target("bank").cluster for _ in range(2)] == ["newer"] * 2
    notice = f"using cluster.yml; to select the other cluster, pass --config {directory}/cluster.yml\n"
    assert capsys.readouterr() == ("", notice)
