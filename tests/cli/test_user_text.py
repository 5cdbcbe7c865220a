"""Tests that the tables of `paxosctl` show a user's text whole and unchanged."""

import io

import pytest
from click.testing import CliRunner
from rich.table import Table

from paxos_twisted.cli.main import cli
from paxos_twisted.cli.tables import print_table
from paxos_twisted.cli.watch import TracePrinter
from paxos_twisted.common.console import make_console
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster

KEYS = ["user:id:42", "2001:db8:abcd:1234::1", "[bold]x", "a|b*c_", "{x}", "tenant/" * 20 + "42"]


def render(key, **options):
    table = Table("slot", "key", box=None)
    table.add_row("7", key)
    console = make_console(file=io.StringIO(), width=40, color_system=None, **options)
    print_table(table, console)
    return console.file.getvalue()


@pytest.mark.parametrize("key", [*KEYS, "two  words " * 30 + "end"])
def test_row_is_one_line_in_a_pipe(key):
    assert render(key, force_terminal=False).splitlines() == [" slot  key", f" 7     {key}"]


@pytest.mark.parametrize("key", KEYS)
def test_terminal_loses_no_character(key):
    assert "".join(render(key, force_terminal=True).split()) == f"slotkey7{key}"


def test_watched_event_is_one_line_in_a_pipe():
    console = make_console(file=io.StringIO(), width=40, force_terminal=False)
    TracePrinter([1], console=console, is_live=True).show([TraceLine(1, 1, "note", " ".join(KEYS))])
    assert " ".join(KEYS) in console.file.getvalue()


@pytest.mark.integration
def test_keys_and_permissions_reach_the_output(tmp_path):
    with LocalCluster.create(tmp_path / "cluster", application="kv") as cluster:
        cluster.start()
        cluster.wait_ready()

        def run(*arguments):
            result = CliRunner().invoke(cli, ["--config", str(cluster.config_path), *arguments], env={"COLUMNS": "60"})
            assert result.exit_code == 0, result.output
            return result.stdout

        with connect(cluster.config_path) as client:
            for key in KEYS:
                client.put(key, b"v")
        permissions = [f"read {key[:100]}" for key in KEYS if "*" not in key]
        run("user", "add", "ann", *(f"--permission={permission}" for permission in permissions))
        log, users, audit = run("log"), run("user", "list"), run("audit")
        assert [key for key in KEYS if f"put {key} v\n" not in log] == []
        assert [text for text in permissions if text not in users or text not in audit] == []
