"""Tests of recordings and of their playback in a real browser."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_lab.simulator.counterexamples.gallery import build_entries, render_gallery
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
from tests.lab.webui.browser import CHROMIUM, Browser

ROOT = Path(__file__).resolve().parents[3]


def render_failover() -> str:
    """Record the failover scenario and render it as HTML."""
    recorder = run_scenario(SCENARIOS["failover"], 0, Trace(recording=RecordingOptions("failover"))).recorder
    assert recorder is not None
    return recorder.get_recording().render_html()


@pytest.fixture(scope="module")
def failover_html() -> str:
    return render_failover()


@pytest.mark.stage("checks")
def test_recording_is_deterministic(failover_html: str) -> None:
    assert render_failover() == failover_html


def test_every_reply_has_a_quorum_of_recorded_votes(failover_html: str) -> None:
    match = re.search(r'id="recording">(.*?)</script>', failover_html, re.DOTALL)
    assert match is not None
    recording: dict[str, Any] = json.loads(match[1])
    voters: dict[int, set[int]] = {}
    _, nodes, slots, counts, _ = recording["votes"]
    for node, slot, count in zip(nodes, slots, counts, strict=True):
        for voted_slot in range(slot, slot + count):
            voters.setdefault(voted_slot, set()).add(node)
    completed = [call for call in recording["calls"] if call["to"] is not None and call["slot"] >= 0]
    assert len(completed) > 20
    assert all(len(voters[call["slot"]]) >= recording["quorum"] for call in completed)
    event_texts = [event["text"] for event in recording["events"]]
    killed = event_texts.index("Node 3 is killed.")
    assert any("becomes leader" in text for text in event_texts[killed:])


@pytest.mark.integration
@pytest.mark.stage("examples")
@pytest.mark.requires("chromium")
def test_recording_plays_in_browser(failover_html: str, tmp_path: Path) -> None:
    file = tmp_path / "recording.html"
    file.write_text(failover_html, encoding="utf-8")
    options = ("--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=2000", "--dump-dom")
    dom = subprocess.run(
        [str(CHROMIUM), *options, f"{file.as_uri()}?t=480"], capture_output=True, text=True, timeout=240, check=True
    ).stdout
    headline = re.sub(r"<[^>]+>", "", dom[dom.index("<h1") : dom.index("</h1>")])
    assert headline.startswith("There is no leader. Node 3 is down."), headline


@pytest.mark.integration
@pytest.mark.stage("examples")
@pytest.mark.requires("chromium")
def test_timeline_and_requests_are_keyboard_accessible(failover_html: str, tmp_path: Path) -> None:
    file = tmp_path / "recording.html"
    file.write_text(failover_html, encoding="utf-8")
    with Browser(tmp_path) as browser:
        browser.open(file.as_uri())
        browser.wait("document.querySelector('.line')?.tabIndex === 0")
        browser.run("document.querySelector('.line').focus()")
        browser.press("End")
        browser.wait("document.activeElement.ariaValueNow === '100'")
        browser.run("document.querySelector('button.call').click()")
        browser.wait("document.querySelector('.message h2')?.innerText === 'Accept'")


@pytest.fixture(scope="module")
def gallery(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The full gallery under `make gallery`, or otherwise a small one that is quick to generate."""
    if "GALLERY_FILE" in os.environ:
        return Path(os.environ["GALLERY_FILE"]).resolve()
    path = tmp_path_factory.mktemp("gallery") / "gallery.html"
    entries = list(build_entries(["phase1-minority", "any-vrnd", "accept-below-promise"], jobs=1))
    path.write_text(render_gallery(entries), encoding="utf-8")
    return path


@pytest.mark.integration
@pytest.mark.stage("examples")
def test_gallery_has_short_counterexample_for_each_multipaxos_rule(gallery: Path) -> None:
    match = re.search(r'id="recording">(.*?)</script>', gallery.read_text(), re.DOTALL)
    assert match is not None
    for entry in json.loads(match[1])["gallery"]:
        assert entry["name"] in MUTANTS, "make gallery"
        assert entry["recording"] or entry["engine"] != "multipaxos"
        if entry["recording"]:
            first, *steps, end = entry["recording"]["events"]
            text = " ".join(event["text"] for event in (first, *steps, end))
            assert 1 < len(re.split(r"(?<=[.?!]) ", text)) == entry["sentences"] <= 30, entry["name"]
            assert first["kind"] == "mutation" or entry["engine"] != "multipaxos", "its patch needs a docstring"
            assert end["kind"] == "violation"
            assert not re.search(r"=|\(\)", end["text"]), "the conclusion must not contain a repr"


@pytest.mark.integration
@pytest.mark.stage("examples")
@pytest.mark.requires("chromium")
def test_reduced_motion_steps_between_events(gallery: Path, tmp_path: Path) -> None:
    with Browser(tmp_path) as browser:
        browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
        browser.open(f"{gallery.as_uri()}#phase1-minority")
        time = browser.wait("window.page?.t?.value")
        assert "Phase 1 needs a majority." in browser.run("document.querySelector('h1').innerText")
        assert time in browser.run(
            "[page.recording.value.data.end, ...page.recording.value.data.events.map(item => item.t)]"
        )


@pytest.mark.integration
@pytest.mark.stage("examples")
@pytest.mark.requires("npm")
def test_bundled_player_matches_sources(tmp_path: Path) -> None:
    """Rebuild the player in a temporary copy, using the locked dependencies."""
    copy = shutil.copytree(ROOT / "webui", tmp_path / "webui", ignore=shutil.ignore_patterns("node_modules"))
    options = ("--engine-strict", "--prefer-offline", "--ignore-scripts", "--no-audit", "--fetch-retries=0")
    try:
        subprocess.run(["npm", "ci", *options], cwd=copy, capture_output=True, text=True, timeout=120, check=True)
    except subprocess.SubprocessError as error:
        stderr = str(getattr(error, "stderr", ""))
        assert "EUSAGE" not in stderr, "the lock file does not match package.json"
        pytest.skip(f"the packages cannot be fetched, or need a newer Node.js: {stderr[:100]}")
    subprocess.run(["npm", "run", "check"], cwd=copy, check=True, timeout=120)
    subprocess.run(["npm", "run", "build"], cwd=copy, check=True, timeout=240)
    bundle_path = "paxos_twisted/observability/recording/player.html"
    is_same = (tmp_path / bundle_path).read_bytes() == (ROOT / bundle_path).read_bytes()
    assert is_same, "run: make generate"


@pytest.mark.parametrize("name", ["failover", "pb-partition"])
@pytest.mark.stage("checks")
def test_recording_does_not_change_the_run(name: str) -> None:
    plain, recorded = Trace(), Trace(recording=RecordingOptions(name))
    for trace in (plain, recorded):
        run_scenario(SCENARIOS[name], 0, trace)
    assert recorded.digest() == plain.digest()
