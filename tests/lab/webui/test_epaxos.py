"""Tests of the EPaxos instance grid, path explanations and dependency graph."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.consensus.epaxos.quorum_selector import QuorumSelector
from paxos_twisted.observability.recording.page import Recording
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
from paxos_twisted_lab.webui.interactive_game import Game, GameConfig
from tests.cluster_tools import check_output
from tests.lab.webui.browser import Browser
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


def play(nodes: int, *actions: str) -> Recording:
    game = Game("EPaxos", GameConfig(engine="epaxos", nodes=nodes))
    for action in actions:
        game.perform(action)
    return game.get_recording()


def show(page: Browser, directory: Path, recording: Recording, time_ms: int | None = None) -> None:
    file = directory / "recording.html"
    file.write_text(recording.render_html(), encoding="utf-8")
    url = f"{file.as_uri()}?t={(time_ms or recording.end_ms) - recording.start_ms}"
    page.open(url)
    page.wait(f"location.href === '{url}' && !!document.querySelector('.epaxos .path')")


def read(page: Browser, selector: str, attribute: str = "textContent") -> Any:
    return page.run(f"[...document.querySelectorAll('.epaxos {selector}')].map(item => item.{attribute})")


def explain(page: Browser, name: str) -> str:
    page.run(f"""document.querySelector('[aria-label^="Instance {name},"]').click()""")
    page.wait(f"document.querySelector('.path h2 b').innerText === '{name}'")
    return str(read(page, ".path", "innerText")[0])


def list_messages(recording: Recording, kind: str, name: str) -> list[tuple[int, set[str], int]]:
    """Return the sender, deps and seq of an instance's messages, which are recorded independently of its state."""
    return [
        (message.src, set(match[1].replace(",", "").split()), int(match[2]))
        for message in recording.messages
        if message.kind == kind and (match := re.search(rf"instance {name}, deps \[(.*)\], seq (\d+)", message.text))
    ]


@pytest.mark.parametrize("offsets", [(0, 1), (3, 1)])
def test_paths_match_messages_for_any_choice_of_quorum(
    page: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, offsets: tuple[int, ...]
) -> None:
    monkeypatch.setattr(
        QuorumSelector, "select_fast_quorum", lambda self, now: tuple(self.responsive_peers(now)[i] for i in offsets)
    )
    recording = play(5, "request 2", "request all")
    show(page, tmp_path, recording)
    assert set(read(page, "button small")) == {"fast", "slow"}
    for name in read(page, "button span"):
        text = explain(page, name)
        assert f"took the {'slow' if list_messages(recording, 'Accept', name) else 'fast'} path" in text
        leader, proposed_deps, proposed_seq = list_messages(recording, "PreAccept", name)[0]
        skipped = set(recording.nodes) - {leader}
        for node, deps, seq in list_messages(recording, "PreAcceptReply", name):
            skipped.remove(node)
            assert (f"node {node} agreed" in text) == ((deps, seq) == (proposed_deps, proposed_seq))
            if added := sorted(deps - proposed_deps):
                assert re.search(f"Node {node} had already seen {'(, | and )'.join(added)}, which interfere", text)
        assert f"Not asked: nodes {min(skipped)} and {max(skipped)}." in text


def test_graph_shows_dependencies_in_execution_order(page: Browser, tmp_path: Path) -> None:
    recording = play(5, "request all", "wait")
    show(page, tmp_path, recording)
    names = read(page, ".vertex", "children[1].textContent")
    assert set(read(page, ".edge", "dataset.edge")) == {
        f"{name} {dep}" for name in names for dep in list_messages(recording, "Commit", name)[0][1]
    }
    assert read(page, ".cycle")
    for name, call in zip(names, sorted(recording.calls, key=lambda call: call.slot), strict=True):
        assert call.description in explain(page, name)


def test_slow_path_without_enough_nodes(page: Browser, tmp_path: Path) -> None:
    show(page, tmp_path, play(7, "kill 2", "kill 4", "kill 6", "wait", "request 1"))
    assert "Only 4 nodes were responsive. The fast path needs 5 votes" in explain(page, "0.0")
    page.run(
        "{ const menu = document.querySelector('.epaxos select'); menu.value = 2; "
        "menu.dispatchEvent(new Event('change')) }"
    )
    page.wait("!!document.querySelector('.epaxos button.unknown')")


def test_slow_path_after_timeout(page: Browser, tmp_path: Path) -> None:
    peer = next(message.dst for message in play(7, "request 1").messages if message.kind == "PreAccept")
    show(page, tmp_path, play(7, f"pause {peer}", "request 1"))
    assert f"The PreAccept to node {peer} timed out." in explain(page, "0.0")


def test_path_is_not_shown_before_it_is_chosen(page: Browser, tmp_path: Path) -> None:
    recording = play(5, "request 1")
    show(page, tmp_path, recording, next(item.sent_ms for item in recording.messages if item.kind == "PreAccept"))
    assert "has 1 so far" in explain(page, "0.0")
    assert read(page, "button", "ariaLabel") == ["Instance 0.0, pre-accepted"]


def test_recovery_is_distinguished_from_slow_path(page: Browser, tmp_path: Path) -> None:
    recorder = run_scenario(SCENARIOS["recovered-as-noop"], 0, Trace(recording=RecordingOptions("no-op"))).recorder
    assert recorder is not None
    recording = recorder.get_recording()
    time_ms, noop = next(
        (item.t, item.instance) for item in recording.instances if item.instance and item.instance.is_noop
    )
    show(page, tmp_path, recording, time_ms)
    assert re.search(r"(?s)needed recovery.*a no-op replaces it", explain(page, f"{noop.replica}.{noop.slot}"))


def test_selecting_an_instance_labels_its_messages(page: Browser, tmp_path: Path) -> None:
    show(page, tmp_path, play(5, "request all"))
    page.run("window.drawn = []; document.querySelector('.time').getContext('2d').fillText = text => drawn.push(text)")
    explain(page, "2.0")
    page.wait("drawn.includes('PreAccept 2.0')")


def test_live_cluster_shows_path_without_client_data(page: Browser, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", engine="epaxos", extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=120)
        page.open(f"http://{cluster.apis[cluster.members[0]].address}/live")
        page.wait(
            "location.protocol === 'http:' && "
            "new Set(window.page?.recording?.value?.data.instances.map(item => item.node)).size === 3"
        )
        check_output("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
        page.wait("/took the .* path 1 command/.test(document.querySelector('.path')?.innerText)")
        assert "deposit" not in page.run("JSON.stringify(page.recording.value.data.instances)")
        page.resize(390, 844)
        page.wait("document.documentElement.scrollWidth === 390")
