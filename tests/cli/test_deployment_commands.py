"""The offline commands with which the playbooks prepare a node."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from paxos_twisted.cli.main import cli
from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT
from paxos_twisted.config.config import load, make_config


@pytest.mark.parametrize(
    ("args", "problem"),
    [
        ("bank", ""),
        (f"bank --format {LATEST_FORMAT}", ""),
        (f"bank --format {LATEST_FORMAT + 1}", "too new"),
        (f"bank --format {OLDEST_FORMAT - 1}", f"has format {OLDEST_FORMAT - 1}"),
        ("bank --application-version 2 abc", "Install the newer code"),
        ("missing", "no module or entry point named missing"),
        ("json", "not an application"),
    ],
)
def test_upgrade_check_reports_what_is_unsupported(args: str, problem: str) -> None:
    result = CliRunner().invoke(cli, ["upgrade", "check", *args.split()])
    assert result.exit_code == (1 if problem else 0)
    assert problem in result.output


def test_member_init_never_replaces_data(tmp_path: Path) -> None:
    config = tmp_path / "cluster.yml"
    config.write_text(make_config(1))
    init, database = ["--config", str(config), "member", "init"], load(config).node(2).data_dir / "node.db"
    assert CliRunner().invoke(cli, [*init, "2"]).exit_code == 0
    before = database.read_bytes()
    assert CliRunner().invoke(cli, [*init, "2"]).exit_code == 0
    assert database.read_bytes() == before
    assert CliRunner().invoke(cli, [*init, "4"]).exit_code == 2
