"""Tests of the Bank tab, with real nodes and a real browser."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import start
from tests.lab.webui.browser import Browser
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

BALANCES: Final = "[...document.querySelectorAll('.middle dd')].map(item => item.innerText).join(' ')"
IS_UNCONFIRMED: Final = "!!document.querySelector('.middle')?.innerText.includes('Not confirmed')"

FIND_HIDDEN_PARTS: Final = """[...document.querySelectorAll('.middle :is(dd, button, label, li)')].filter(item => {
    const panel = document.querySelector('.middle').getBoundingClientRect();
    const box = item.getBoundingClientRect();
    if (!box.height) return item.matches(':not(li), :first-child');
    return box.bottom > panel.bottom + 1 || box.right > panel.right + 1;
}).map(item => item.innerText)"""


@contextmanager
def open_bank(tmp_path: Path) -> Iterator[Browser]:
    """Show the Bank tab for `tmp_path / "cluster"`, and check afterward that the server has printed no traceback."""
    with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path / "cluster") as server:
        assert server.stdout is not None
        try:
            with Browser(tmp_path / "browser", 1280, 800) as page:
                page.open(f"{server.stdout.readline().split()[0]}/bank")
                yield page
        finally:
            server.terminate()
            errors = server.communicate()[1]
            print(errors)
    assert "Traceback" not in errors


@contextmanager
def run_cluster(tmp_path: Path, engine: str = "multipaxos") -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path / "cluster", engine=engine, extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=120)
        yield cluster


def deposit(cluster: LocalCluster, account: int, amount: int) -> None:
    with connect(cluster.config_path, "bank", timeout=60) as bank:
        bank.deposit(account, amount)


def expect_balances(page: Browser, text: str) -> None:
    page.wait(f"{BALANCES} === {text!r} && !document.querySelector('.middle .unconfirmed')")


def select_form(client: int) -> str:
    return f"""document.querySelector('form[aria-label="Client {client}"]')"""


def send(page: Browser, client: int, amount: str | None = None) -> None:
    form = select_form(client)
    page.wait(f"{form}?.querySelector('button').disabled === false")
    if amount is not None:
        page.run(f"{form}.querySelector('[aria-label=Amount]').select()")
        page.call("Input.insertText", text=amount)
    page.run(f"{form}.querySelector('button').click()")


def expect_outcome(page: Browser, client: int, outcome: str) -> str:
    """Wait until a client's latest request has an outcome, and return its description."""
    text: str = page.wait(f"{select_form(client)}?.querySelector('li:first-child.{outcome} span')?.innerText")
    return text


def switch_to(page: Browser, view: str) -> None:
    page.run(f"""document.querySelector('nav [href$="/{view}"]').click()""")
    page.wait(f"document.querySelector('nav [aria-current]')?.href.endsWith('/{view}')")


def reload(page: Browser) -> None:
    page.run("window.isOld = true")
    page.call("Page.reload")
    page.wait("!window.isOld && !!document.querySelector('.middle form')")


def count_reads(cluster: LocalCluster) -> int:
    """Return the number of balance queries that the nodes have answered."""
    pattern = r'^paxos_client_requests_total\{[^}]*"balance"[^}]*\} (\S+)$'
    metrics = "\n".join(api.metrics() for api in cluster.apis.values())
    return int(sum(map(float, re.findall(pattern, metrics, re.MULTILINE))))


def wait_for_poll(page: Browser, cluster: LocalCluster) -> None:
    """Wait until the server has seen the nodes' latest slot."""
    slot = max(status.applied for status in wait_for_convergence(cluster).values())
    page.run(
        f"""new Promise(resolve => {{
            const socket = new WebSocket(`ws://${{location.host}}/bank?key=${{location.hash.slice(1).split('/')[0]}}`);
            socket.onmessage = event => {{
                if (JSON.parse(event.data).bank.position?.slot >= {slot}) resolve(socket.close());
            }};
        }})"""
    )


def leave_request_in_doubt(page: Browser, cluster: LocalCluster) -> list[NodeId]:
    """Send a deposit that only the leader receives, and return the followers, which are paused."""
    leader = cluster.leader()
    followers = [node for node in cluster.members if node != leader]
    cluster.pause(*followers)
    send(page, 1)
    expect_outcome(page, 1, "retrying")
    return followers


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_balances_follow_all_clients_and_are_read_only_after_foreign_writes(tmp_path: Path, engine: str) -> None:
    with run_cluster(tmp_path, engine) as cluster, open_bank(tmp_path) as page:
        expect_balances(page, "0 0 0 0")
        deposit(cluster, 1, 1000)
        expect_balances(page, "1,000 0 0 1,000")
        send(page, 1)
        assert expect_outcome(page, 1, "ok") == "account 1: balance 1,100"
        send(page, 2)
        expect_balances(page, "1,090 10 0 1,100")

        def send_without_reads() -> bool:
            reads = count_reads(cluster)
            assert reads > 0
            send(page, 2, "0")
            expect_outcome(page, 2, "ok")
            send(page, 3, "5000")
            assert expect_outcome(page, 3, "rejected").endswith("account 2 has 10, requested 5,000")
            wait_for_poll(page, cluster)
            return count_reads(cluster) == reads

        # On a busy host, a request can be resent and take a second slot, which rightly causes a read.
        cluster.wait_until(send_without_reads, 60, "the page's own requests always cause reads")

        switch_to(page, "cluster")
        reads = count_reads(cluster)
        deposit(cluster, 3, 7)
        wait_for_poll(page, cluster)
        assert count_reads(cluster) == reads
        switch_to(page, "bank")
        expect_balances(page, "1,090 10 7 1,107")
        assert expect_outcome(page, 1, "ok") == "account 1: balance 1,100"


def test_request_in_doubt_survives_tab_switch_and_reload_and_is_applied_once(tmp_path: Path) -> None:
    with run_cluster(tmp_path) as cluster, open_bank(tmp_path) as page:
        expect_balances(page, "0 0 0 0")
        followers = leave_request_in_doubt(page, cluster)
        page.wait(IS_UNCONFIRMED)
        switch_to(page, "cluster")
        switch_to(page, "bank")
        expect_outcome(page, 1, "retrying")
        reload(page)
        expect_outcome(page, 1, "retrying")
        assert page.run(f"{select_form(1)}.querySelector('button').disabled")

        cluster.resume(*followers)
        assert expect_outcome(page, 1, "ok") == "account 1: balance 100"
        expect_balances(page, "100 0 0 100")

        # Replay the reload of a page that has missed the reply, first in time and then long after the request.
        for slots_ago, outcome in ((0, "ok"), (100_000, "unknown")):
            stored = json.loads(page.run("sessionStorage.getItem('bank-clients')"))
            stored[0]["calls"][0]["outcome"] = "waiting"
            stored[0]["calls"][0]["origin"]["slot"] -= slots_ago
            page.run(f"sessionStorage.setItem('bank-clients', {json.dumps(stored)!r})")
            reload(page)
            expect_outcome(page, 1, outcome)
        with connect(cluster.config_path, "bank", timeout=60) as bank:
            assert bank.balance(1) == 100


def test_tab_follows_a_cluster_that_starts_later_and_is_replaced(tmp_path: Path) -> None:
    with open_bank(tmp_path) as page:
        page.wait("document.body?.innerText.includes('There is no cluster yet')")
        with run_cluster(tmp_path) as cluster:
            expect_balances(page, "0 0 0 0")
            send(page, 1)
            expect_outcome(page, 1, "ok")
            send(page, 2)
            expect_balances(page, "90 10 0 100")
            followers = leave_request_in_doubt(page, cluster)

            cluster.kill(*followers)
            cluster.erase()
            cluster.start()
            assert "can never be known" in expect_outcome(page, 1, "unknown")
            expect_balances(page, "0 0 0 0")
            assert expect_outcome(page, 2, "ok") == "applied in an earlier cluster"
            send(page, 1, "5")
            expect_balances(page, "5 0 0 5")

            cluster.kill(*cluster.members)
            page.wait(IS_UNCONFIRMED)
            send(page, 3)
            assert expect_outcome(page, 3, "rejected") == "not applied: the cluster was unavailable"


def test_large_amounts_are_exact_and_every_client_is_in_view(tmp_path: Path) -> None:
    with run_cluster(tmp_path) as cluster, open_bank(tmp_path) as page:
        send(page, 1, "12 34")
        assert expect_outcome(page, 1, "rejected") == "not applied: amount: '12 34' is not an integer"
        for client in (1, 2, 3):
            for _ in range(3):
                send(page, client, "9")
                expect_outcome(page, client, "ok")
        for width, height in ((390, 720), (1280, 800), (1366, 650), (1920, 1080)):
            page.resize(width, height)
            page.wait(f"innerWidth === {width} && {FIND_HIDDEN_PARTS}.length === 0")

        with connect(cluster.config_path, "bank", timeout=60) as bank:
            for _ in range(10):
                bank.deposit(3, 10**15)
        expect_balances(page, "0 0 10,000,000,000,000,027 10,000,000,000,000,027")
        page.resize(390, 720)
        page.wait(f"innerWidth === 390 && {FIND_HIDDEN_PARTS}.length === 0")
        assert page.run("document.querySelector('.middle form').getBoundingClientRect().bottom + scrollY") < 500
