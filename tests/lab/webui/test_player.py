"""A film shows what happened, and plays in a real browser."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.recorder import Recorder
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.trace import Trace
from tests.lab.webui.browser import CHROMIUM, Browser

ROOT = Path(__file__).resolve().parents[3]
GALLERY = ROOT / "docs/gallery.html"


def page() -> str:
    """The film of a failover."""
    recorder = Recorder("failover")
    run_scenario(SCENARIOS["failover"], 0, Trace(film=recorder))
    return recorder.film().page()


@pytest.fixture(scope="module")
def film() -> str:
    return page()


def test_a_film_is_the_same_each_time(film: str) -> None:
    assert page() == film


def test_a_film_has_the_votes_behind_every_answer(film: str) -> None:
    found = re.search(r'id="film">(.*?)</script>', film, re.DOTALL)
    assert found is not None
    told: dict[str, Any] = json.loads(found[1])
    voters: dict[int, set[int]] = {}
    _, nodes, slots, counts, _ = told["votes"]
    for node, slot, count in zip(nodes, slots, counts, strict=True):
        for one in range(slot, slot + count):
            voters.setdefault(one, set()).add(node)
    answered = [call for call in told["calls"] if call["to"] is not None and call["slot"] >= 0]
    assert len(answered) > 20
    assert all(len(voters[call["slot"]]) >= told["quorum"] for call in answered)
    story = [event["text"] for event in told["events"]]
    killed = story.index("Node 3 is killed.")
    assert any("leads" in text for text in story[killed:])


@pytest.mark.integration
@pytest.mark.requires("chromium")
def test_a_film_plays_in_a_browser(film: str, tmp_path: Path) -> None:
    file = tmp_path / "film.html"
    file.write_text(film, encoding="utf-8")
    options = ("--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=2000", "--dump-dom")
    shown = subprocess.run(
        [str(CHROMIUM), *options, f"{file.as_uri()}?t=480"], capture_output=True, text=True, timeout=240, check=True
    ).stdout
    words = re.sub(r"<[^>]+>", "", shown[shown.index("<h1") : shown.index("</h1>")])
    assert words.startswith("Nobody leads. Node 3 is down."), words


@pytest.mark.integration
@pytest.mark.requires("chromium")
def test_the_keyboard_reaches_the_time_line_and_the_calls(film: str, tmp_path: Path) -> None:
    file = tmp_path / "film.html"
    file.write_text(film, encoding="utf-8")
    with Browser(tmp_path) as shown:
        shown.open(file.as_uri())
        shown.wait("document.querySelector('.line')?.tabIndex === 0")
        shown.run("document.querySelector('.line').focus()")
        shown.press("End")
        shown.wait("document.activeElement.ariaValueNow === '100'")
        shown.run("document.querySelector('button.call').click()")
        shown.wait("document.querySelector('.message h2')?.innerText === 'Accept'")


def test_the_gallery_tells_each_rule_of_multi_paxos_in_thirty_sentences_and_ends_with_the_harm() -> None:
    found = re.search(r'id="film">(.*?)</script>', GALLERY.read_text(), re.DOTALL)
    assert found is not None
    for picture in json.loads(found[1])["gallery"]:
        assert picture["name"] in MUTANTS, "make gallery"
        assert picture["film"] or picture["engine"] != "multipaxos"
        if picture["film"]:
            first, *steps, end = picture["film"]["events"]
            text = " ".join(event["text"] for event in (first, *steps, end))
            assert 1 < len(re.split(r"(?<=[.?!]) ", text)) == picture["sentences"] <= 30, picture["name"]
            assert first["kind"] == "instead" or picture["engine"] != "multipaxos", "its patch needs a docstring"
            assert end["kind"] == "broken"
            assert not re.search(r"=|\(\)", end["text"]), "that is no sentence"


@pytest.mark.integration
@pytest.mark.requires("chromium")
def test_a_film_of_the_gallery_goes_from_event_to_event_for_who_wants_no_motion(tmp_path: Path) -> None:
    with Browser(tmp_path) as shown:
        shown.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
        shown.open(f"{GALLERY.as_uri()}#phase1-minority")
        time = shown.wait("window.page?.t?.value")
        assert "Phase 1 needs a majority." in shown.run("document.querySelector('h1').innerText")
        assert time in shown.run("[page.film.value.file.end, ...page.film.value.file.events.map(one => one.t)]")


@pytest.mark.integration
@pytest.mark.requires("npm")
def test_the_player_is_built_from_its_sources(tmp_path: Path) -> None:
    """In a copy, with the packages that the lock file names."""
    copy = shutil.copytree(ROOT / "webui", tmp_path / "webui", ignore=shutil.ignore_patterns("node_modules"))
    options = ("--engine-strict", "--prefer-offline", "--ignore-scripts", "--no-audit", "--fetch-retries=0")
    try:
        subprocess.run(["npm", "ci", *options], cwd=copy, capture_output=True, text=True, timeout=120, check=True)
    except subprocess.SubprocessError as error:
        said = str(getattr(error, "stderr", ""))
        assert "EUSAGE" not in said, "the lock file does not fit package.json"
        pytest.skip(f"the packages cannot be fetched, or need a newer Node.js: {said[:100]}")
    subprocess.run(["npm", "run", "build"], cwd=copy, check=True, timeout=240)
    built = "paxos_twisted/observability/player.html"
    is_same = (tmp_path / built).read_bytes() == (ROOT / built).read_bytes()
    assert is_same, "build it anew: npm run build, in webui/"
