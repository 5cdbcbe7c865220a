"""End-to-end tests of `paxoscluster ui`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from tests.cluster_tools import start
from tests.lab.webui.browser import Browser

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a web UI server and yield its URL, including the access key."""
    with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path_factory.mktemp("no-cluster")) as server:
        assert server.stdout is not None
        try:
            yield server.stdout.readline().split()[0]
        finally:
            server.terminate()


@pytest.mark.requires("chromium")
def test_ui_opens_on_running_simulation_without_cluster(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        page.open(url)
        first_end = page.wait("window.page?.recording?.value?.data.end")
        page.run("page.speed.value = 100")
        page.wait(f"page.t.value > {first_end}")
        page.press(" ")
        page.wait("document.querySelector('.playback-notice')?.innerText === 'Paused'")
        page.run("""document.querySelector('[aria-label="Kill node 3"]').click()""")
        page.wait("/^Node [12] leads. Node 3 is down/.test(document.querySelector('h1').innerText)")
        assert page.run("!document.querySelector('.playback-notice')")
        page.run("""document.querySelector('.engines [href$="/epaxos"]').click()""")
        page.wait("document.querySelector('h1')?.innerText.startsWith('Every node serves.')")


@pytest.mark.requires("chromium")
def test_gallery_is_searchable_and_generates_replays(url: str, tmp_path: Path) -> None:
    names = "[...document.querySelectorAll('.gallery [open] a small')].map(item => item.innerText)"
    with Browser(tmp_path) as page:
        page.open(f"{url}/gallery/bogus")
        page.wait("document.body?.innerText.includes('There is no rule named')")
        page.run("""document.querySelector('nav [href$="/gallery"]').click()""")
        assert tuple(page.wait(names)) == CORE_RULES
        page.run("document.querySelector('.gallery input').focus()")
        page.call("Input.insertText", text="Quorum phase1-min")
        page.wait(f"{names}.join() === 'phase1-minority'")
        page.run("document.querySelector('.gallery a').click()")
        assert "violates agreement" in page.wait("document.querySelector('.events .violation')?.innerText", 240)
