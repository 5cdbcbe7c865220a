"""Tests that the clients' generated load leaves the real data of a running cluster alone."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pexpect
import pytest

from paxos_twisted.apps.registry import find_application
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_history
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv

pytestmark = pytest.mark.integration

COUNTER = str(Path(__file__).parents[3] / "examples" / "counter.py")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")}


@contextmanager
def start_cluster(directory: Path, application: str, config: str = "", **keys: Any) -> Iterator[LocalCluster]:
    app = find_application(application)
    assert app is not None
    with LocalCluster.create(
        directory / "cluster", nodes=1, application=app.name, extra_config=RELAXED_CONFIG + config, **keys
    ) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


def make_argv(cluster: LocalCluster, line: str) -> list[str]:
    application = cluster.config.shared.application
    program, *options = program_argv("paxosclient" if application == "counter" else f"{application}client")
    options += ["--config", str(cluster.config_path)]
    return [program, *([COUNTER] if application == "counter" else []), *options, *line.split()]


def run(cluster: LocalCluster, line: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(
        make_argv(cluster, line), input="y\n", capture_output=True, text=True, timeout=120, env=ENVIRONMENT, check=False
    )
    assert result.returncode == code, result.stderr
    return result


def count_changed_accounts(cluster: LocalCluster, line: str) -> int:
    with connect(cluster.config_path, "bank", timeout=60) as bank:
        before = [bank.deposit(account, 100) for account in range(100)]
        run(cluster, line)
        return sum(bank.balance(account) != balance for account, balance in enumerate(before))


def test_bank_benchmark_has_a_ledger_of_its_own(tmp_path: Path) -> None:
    histories = [tmp_path / "first.jsonl", tmp_path / "second.jsonl"]
    with start_cluster(tmp_path, "bank") as cluster:
        for history in histories:
            assert count_changed_accounts(cluster, f"--bench --seed 1 --history {history}") == 0
        assert check_history(histories, "bank").outcome is Outcome.OK
        assert check_history(histories[1:], "bank", fresh=False).outcome is Outcome.OK

        events = [json.loads(line) for history in histories for line in history.read_text().splitlines()]
        events = [event for event in events if event.get("type") in ("invoke", "ok")]
        signs = {"deposit": 1, "withdraw": -1}
        total = sum(
            signs.get(call["op"]["kind"], 0) * call["op"]["amount"]
            for call, reply in zip(events[::2], events[1::2], strict=True)
            if reply["result"]["error"] is None
        )
        ledger = json.loads(run(cluster, "test-ledger --output json").stdout)
        assert ledger["total"] == sum(ledger["balances"].values()) == total > 0
        assert all(0 <= int(account) <= 1000 for account in ledger["balances"])
        account, balance = next(iter(ledger["balances"].items()))
        assert run(cluster, f"test-ledger {account}").stdout == f"test account {account}: balance {balance}\n"
        assert run(cluster, "test-ledger").stdout.endswith(f"total: {total}\n")
        assert "is in the test ledger" in run(cluster, "deposit 9007199254739017 1").stderr

        assert count_changed_accounts(cluster, "--bench --seed 1 --real-data") > 0


def test_lab_profile_uses_real_accounts_only_if_the_file_describes_the_cluster(tmp_path: Path) -> None:
    with start_cluster(tmp_path, "bank", profile="lab") as cluster:
        assert count_changed_accounts(cluster, f"--bench --seed 1 --endpoints {cluster.config.nodes[0].address}") == 0
        assert count_changed_accounts(cluster, "--bench --seed 1") > 0


def test_store_benchmark_keeps_real_keys(tmp_path: Path) -> None:
    with start_cluster(tmp_path, "kv") as cluster:
        run(cluster, "put k0 mine")
        run(cluster, "--bench -n 20 --keys 1 --mix put=50,delete=50")
        assert run(cluster, "get k0").stdout == "mine"


def test_chat_load_posts_to_a_real_room_only_if_it_is_named(tmp_path: Path) -> None:
    with start_cluster(tmp_path, "chat") as cluster:
        run(cluster, "--bench -n 3")
        assert "paxos-test/hall" in run(cluster, "talk --count 2").stderr
        assert run(cluster, "history hall").stdout == "no messages\n"
        run(cluster, "--bench -n 3 --room hall")
        run(cluster, "talk --count 2 --room hall")
        assert len(run(cluster, "history hall").stdout.splitlines()) == 5


def test_auction_load_bids_in_auctions_of_its_own(tmp_path: Path) -> None:
    with start_cluster(tmp_path, "auction") as cluster:
        run(cluster, "start auction open")
        for _ in range(2):
            totals = json.loads(run(cluster, "--bench -n 20 --output json").stdout)["totals"]
            assert totals["rejected_by_auction"] <= 1, "a single client's bids rise, also in a second run"
        with subprocess.Popen(
            make_argv(cluster, "bidders --count 2 --interval 20ms"), stdout=subprocess.PIPE, text=True, env=ENVIRONMENT
        ) as bidders:
            try:
                cluster.wait_until(
                    lambda: re.search("bidders: live.*highest bid", run(cluster, "auctions").stdout), 30, "nobody bids"
                )
                run(cluster, "close paxos-test/bidders")
                assert "won by" in bidders.communicate(timeout=60)[0]
            finally:
                bidders.kill()
        assert "no bids" in run(cluster, "status").stdout


def test_custom_application_needs_confirmation_unless_it_is_empty(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    with start_cluster(tmp_path, COUNTER) as cluster:
        address = cluster.config.nodes[0].address
        assert "--real-data" in run(cluster, f"--bench --endpoints {address}", code=2).stderr, "emptiness is unknown"
        run(cluster, f"--bench -n 20 --history {history}")
        recorded = history.read_text()

        def count_commands() -> int:
            return cluster.apis[cluster.members[0]].status().commands.applied

        before = count_commands()
        refusal = run(cluster, f"--bench -n 20 --history {history}", code=2).stderr
        assert "holds data" in refusal and "--real-data" in refusal
        assert history.read_text() == recorded
        for answer, code in ("", 1), ("y", 0):
            assert count_commands() == before
            program, *args = make_argv(cluster, "--bench -n 20 --no-progress")
            terminal = pexpect.spawn(program, args, env=ENVIRONMENT, timeout=60, encoding="utf-8")
            terminal.expect_exact("[y/N]")
            terminal.sendline(answer)
            terminal.expect(pexpect.EOF)
            terminal.close()
            assert terminal.exitstatus == code
        run(cluster, "--bench -n 20 --real-data")


def test_emptiness_is_checked_with_the_credentials_of_the_benchmark(tmp_path: Path) -> None:
    with start_cluster(tmp_path, COUNTER, "http_anonymous_read: false\n") as cluster:
        paxosctl = "paxosctl", "--config", cluster.config_path
        check_output(*paxosctl, "user", "add", "ann")
        token = cluster.config.cert_dir / "ann.token"
        token.write_text(check_output(*paxosctl, "user", "token", "ann"))
        token.chmod(0o600)
        assert "'observe' permission" in run(cluster, f"--bench --identity {token}", code=2).stderr


def test_bidders_without_an_accepted_bid_do_not_report_success(tmp_path: Path) -> None:
    with start_cluster(tmp_path, "auction") as cluster:
        run(cluster, "start vase open")
        run(cluster, "close vase")
        assert "nothing to verify" in run(cluster, "bidders --count 2 --auction vase", code=4).stderr
