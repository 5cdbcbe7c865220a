"""Tests of the live view on real nodes, against what `paxosctl` says about them."""

import json
import random
import re
import time
from contextlib import contextmanager
from itertools import groupby

import pytest

from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from tests.cluster_tools import check_output, run, start
from tests.lab.webui.browser import Browser
from tests.lab.webui.ui_server import serve_ui

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

TIMEOUT_S = 120.0
REMEDIES = {"Kill": "Restart", "Pause": "Resume", "Partition": "Heal"}
FAULT_ROWS = {"Kill": "is down Restart", "Pause": "is paused Resume", "Partition": "is partitioned Heal"}
TABLE_ROLES = {"Kill": "down", "Pause": "no reply", "Partition": "partitioned"}
CONNECTION_EVENTS = ("connects to", "loses the connection", "cannot connect", "joins the cluster")

READ_PAGE = """(() => {
    const read = selector => [...document.querySelectorAll(selector)].map(
        item => item.innerText.replace(/\\s+/g, ' ').trim());
    return {
        headline: read('h1')[0] ?? '',
        roles: read('.node-table tbody td:nth-child(2)'),
        rows: read('.actions [role=group]'),
        events: read('.events span'),
    };
})()"""


class LiveView:
    """A browser that shows a cluster through `paxoscluster ui`."""

    def __init__(self, cluster, page, url):
        self.cluster = cluster
        self.page = page
        self.url = url

    def load(self):
        self.page.open("about:blank")
        self.page.open(f"{self.url}/cluster")
        self.page.wait("!!document.querySelector('.node-table')", TIMEOUT_S)

    def read(self):
        return self.page.run(READ_PAGE)

    def wait(self, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition(shown := self.read()):
            assert time.monotonic() < deadline, shown
            time.sleep(0.1)
        return shown

    def wait_for_headline(self, pattern):
        return self.wait(lambda shown: re.match(pattern, shown["headline"]))

    def press(self, label, node):
        """Press a button of a node's row, and wait until the row offers the opposite action."""
        button = "document.querySelector('[aria-label=\"{} node %d\"]')" % node  # noqa: UP031 - two steps
        self.page.wait(f"!!{button.format(label)}", TIMEOUT_S)
        self.page.run(f"{button.format(label)}.click()")

        def is_done():
            self.cluster.start_requested()  # The process that owns the cluster performs a restart.
            return self.page.run(f"!!{button.format(REMEDIES.get(label, 'Kill'))}")

        self.cluster.wait_until(is_done, TIMEOUT_S, f"{label} node {node} had no effect")

    def paxosctl(self, *args):
        return run("paxosctl", "--config", self.cluster.config_path, "--timeout=2s", *args).stdout


@contextmanager
def open_live_view(directory, engine="multipaxos"):
    with LocalCluster.create(directory / "cluster", engine=engine) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        with serve_ui(cluster.directory) as url, Browser(directory / "browser") as page:
            # The page then redraws twice per second, which leaves the processor to the nodes.
            page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
            view = LiveView(cluster, page, url)
            view.load()
            yield view


def check_status(shown, status, faults, engine):
    """Check the headline and the rows against the JSON output of `paxosctl status`."""
    nodes = {int(node): report for node, report in status["nodes"].items()}
    names = {"leader": "primary", "follower": "backup"} if engine == "primary-backup" else {}
    for (node, report), role, row in zip(nodes.items(), shown["roles"], shown["rows"], strict=True):
        fault = faults.get(node)
        assert ("role" in report) == (fault not in ("Kill", "Pause"))
        assert bool(report.get("faults")) == (fault == "Partition")
        assert row == f"{node} {FAULT_ROWS.get(fault, 'Kill Pause Partition Slow')}"
        if fault:
            assert role == TABLE_ROLES[fault]
        elif report["role"] == "replica":
            assert role == ("replica" if report["ready"] else "waiting")
        else:
            assert role == names.get(report["role"], report["role"])
    ready = [node for node, report in nodes.items() if report.get("ready")]
    assert ready == ([node for node in nodes if node not in faults] if len(faults) < 2 else []), "not settled"
    if not ready:
        expected = "There is no quorum."
    elif engine == "epaxos":
        expected = "Every node serves." if len(ready) == 3 else f"Nodes {ready[0]} and {ready[1]} serve."
    else:
        expected = f"Node {status['leader']} leads."
    assert shown["headline"].startswith(expected)
    problems = {
        (int(node), problem)
        for subject, problem in re.findall(r"Nodes? ([\d, and]+) (?:is|are) (\w+)\.", shown["headline"])
        for node in re.findall(r"\d", subject)
    }
    words = {"Kill": "down", "Pause": "unresponsive", "Partition": "partitioned"}
    assert problems == {(node, words[fault]) for node, fault in faults.items()}
    assert ("All nodes are up." in shown["headline"]) == (not faults)


def check_events(listed, table, killed):
    """Check an event list against the output of `paxosctl events`, which lacks the events of ended processes."""
    rows = re.findall(r"^\S+ .*? (\d)  +([a-z].*)$", table, re.MULTILINE)
    for node in {node for node, _ in rows}:
        texts = [text for text, _ in groupby(text for reporter, text in rows if reporter == node)]
        expected = [f"Node {node} {text}." for text in texts if not text.startswith(CONNECTION_EVENTS)]
        own = [text for text in listed if text.startswith(f"Node {node} ") and not text.endswith("is down.")]
        assert (own[-len(expected) :] if int(node) in killed else own) == expected
    refused = set(re.findall(r"cannot connect to node (\d)", table))
    down = {text.split()[1] for text in listed if text.endswith("is down.")}
    assert refused <= down
    assert killed or refused == down


def wait_for_agreement(view, faults, killed):
    """Wait until the cluster has settled and the page agrees with `paxosctl`, and return what the page shows."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        status = json.loads(view.paxosctl("--json", "status"))
        table = view.paxosctl("events")
        shown = view.read()
        try:
            check_status(shown, status, faults, view.cluster.config.shared.engine)
            check_events(shown["events"], table, killed)
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        else:
            return shown


@pytest.mark.parametrize(("engine", "seed"), [("multipaxos", 1), ("epaxos", 2), ("primary-backup", 3)])
def test_page_agrees_with_paxosctl_after_random_faults(tmp_path, engine, seed):
    rand = random.Random(seed)
    faults = {}
    killed = set()
    with open_live_view(tmp_path, engine) as view:
        for is_last in (False, False, False, True):
            for node in list(faults) if is_last else rand.choices(view.cluster.members, k=3):
                if node in faults:
                    view.press(REMEDIES[faults.pop(node)], node)
                else:
                    faults[node] = rand.choice(list(REMEDIES))
                    view.press(faults[node], node)
                killed |= {node for node, fault in faults.items() if fault == "Kill"}
            watched = wait_for_agreement(view, faults, killed)["events"]
            view.load()
            reloaded = wait_for_agreement(view, faults, killed)["events"]
            assert reloaded[: len(watched)] == watched
        view.paxosctl("export-recording", tmp_path / "export.html")
        view.page.open((tmp_path / "export.html").as_uri())
        view.page.wait("document.querySelector('nav')?.innerText.includes('recorded')")
        view.page.run("page.seek(page.recording.value.data.end)")
        exported = view.wait(lambda shown: "All nodes are up." in shown["headline"])["events"]
        for node in set(view.cluster.members) - killed:
            own = [text for text in reloaded if text.startswith(f"Node {node} ") and "is down" not in text]
            assert [text for text in exported if text in own][: len(own)] == own


def test_every_crash_is_listed_once(tmp_path):
    with open_live_view(tmp_path) as view:
        follower = min(set(view.cluster.members) - {view.cluster.leader()})
        crash = f"Node {follower} is down."
        before = view.wait_for_headline(r"Node \d leads. All nodes are up.")["events"].count(crash)
        for _ in range(3):
            view.press("Kill", follower)
            view.wait_for_headline(rf"Node \d leads. {crash}")
            view.press("Restart", follower)
            view.wait_for_headline(r"Node \d leads. All nodes are up.")
        assert view.read()["events"].count(crash) == before + 3


def test_outage_of_all_nodes_is_shown_while_it_lasts_and_afterwards(tmp_path):
    with open_live_view(tmp_path) as view:
        outage = "There is no quorum. Nodes 1, 2 and 3 are unresponsive."
        view.cluster.pause(1, 2, 3)
        view.wait_for_headline(outage)
        view.cluster.resume(1, 2, 3)
        view.wait(lambda shown: all(f"Node {node} resumes" in " ".join(shown["events"]) for node in (1, 2, 3)))
        view.load()
        view.page.run("page.seek(page.recording.value.data.events.findLast(event => event.duration_ms > 1900).t - 900)")
        assert view.wait_for_headline(outage)["rows"] == [f"{node} is unresponsive" for node in (1, 2, 3)]

        view.page.run("page.followLive()")
        view.cluster.kill(1, 2, 3)
        view.wait_for_headline("There is no quorum. Nodes 1, 2 and 3 are down.")
        view.press("Restart", 2)
        view.wait_for_headline("There is no quorum. Nodes 1 and 3 are down.")


def test_crashes_that_no_peer_sees_are_listed_and_survive_a_reload(tmp_path):
    with open_live_view(tmp_path) as view:
        outage = "There is no quorum. Nodes 1, 2 and 3 are down."
        before = view.wait_for_headline(r"Node \d leads. All nodes are up.")["events"]
        view.cluster.pause(1, 2, 3)  # None of them can see another one die.
        view.cluster.kill(1, 2, 3)
        view.wait_for_headline(outage)
        view.load()  # Finding the nodes down is not another crash.
        view.wait_for_headline(outage)
        outage_date = view.page.run("Date.now()")
        view.cluster.start()
        view.wait_for_headline(r"Node \d leads. All nodes are up.")
        view.load()
        events = view.wait_for_headline(r"Node \d leads. All nodes are up.")["events"]
        for crash in (f"Node {node} is down." for node in (1, 2, 3)):
            assert events.count(crash) == before.count(crash) + 1
        state = f"page.recording.value.state(node, {outage_date} - page.recording.value.date)"
        assert view.page.run(f"[1, 2, 3].map(node => {state}.role)") == ["down"] * 3


def test_page_follows_faults_that_paxosctl_sets(tmp_path):
    rule = "*->* loss=0.05 delay=20ms"
    with open_live_view(tmp_path) as view:
        check_output("paxosctl", "--config", view.cluster.config_path, "fault", "all", "set", rule)
        for _ in range(2):
            shown = view.wait(lambda shown: "Message faults are set on nodes 1, 2 and 3." in shown["headline"])
            assert shown["rows"] == [f"{node} {rule} Heal" for node in (1, 2, 3)]
            assert f"Node 2 has message faults: {rule}." in shown["events"]
            view.load()
        view.paxosctl("fault", "all", "clear")
        shown = view.wait(lambda shown: "Message faults" not in shown["headline"])
        assert shown["rows"] == [f"{node} Kill Pause Partition Slow" for node in (1, 2, 3)]


def test_page_starts_over_with_a_new_cluster(tmp_path):
    with open_live_view(tmp_path) as view:
        view.press("Partition", 1)
        view.wait(lambda shown: "Node 1 has message faults: 1<->* partition." in shown["events"])
        view.cluster.erase()
        view.cluster.start()
        shown = view.wait_for_headline(r"Node \d leads. All nodes are up.")
        view.wait(lambda shown: not any("message faults" in text for text in shown["events"]))
        assert shown["rows"][0] == "1 Kill Pause Partition Slow"


def test_stopped_proxy_is_not_mistaken_for_dead_nodes(tmp_path):
    with open_live_view(tmp_path) as view, start("paxosctl", "-c", view.cluster.config_path, "ui") as proxy:
        try:
            view.page.open(proxy.stdout.readline().split()[0])
            view.wait(lambda shown: "Transfer leadership" in " ".join(shown["rows"]))
            view.cluster.kill(1)
            assert view.wait_for_headline(r"Node \d leads. Node 1 is down.")["rows"][0] == "1 is down"
        finally:
            proxy.terminate()
        view.wait_for_headline("No leader is known. Node 1 is down. There is no data for nodes 2 and 3.")
        assert view.cluster.state(2) != EXITED
