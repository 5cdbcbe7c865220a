"""`paxoscluster page` in a real browser: somebody does a lesson, and wins a game."""

from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.cluster_tools import start
from tests.lab.webui.browser import Browser

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    """Of a page server, with its key."""
    with start("paxoscluster", "page", "--port", 0) as server:
        assert server.stdout is not None
        try:
            yield server.stdout.readline().split()[0]
        finally:
            server.terminate()


@pytest.mark.parametrize(("key", "origin"), [("", "{place}"), ("{key}", "http://evil"), ("wrong", "{place}")])
def test_pages_of_others_and_those_without_the_key_may_not_connect(address: str, key: str, origin: str) -> None:
    place, _, known = address.partition("/#")
    asked = Request(
        f"{place}/play?key={key.format(key=known)}",
        headers={"Origin": origin.format(place=place), "Upgrade": "websocket", "Connection": "Upgrade"},
    )
    with pytest.raises(HTTPError, match="403"):
        urlopen(asked, timeout=60)


@pytest.mark.requires("chromium")
def test_somebody_does_a_lesson_and_wins_a_game(address: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        page.call(
            "Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}]
        )  # else each move is shown for some seconds

        def text() -> str:
            shown: str = page.run("document.querySelector('aside').innerText")
            return shown

        def press(*labels: str) -> None:
            for label in labels:
                button = f"""document.querySelector('button[aria-label="{label}"]')"""
                page.wait(f"!!{button}")
                before = page.run("page.film.value.file.end")
                page.run(f"{button}.click()")
                page.wait(f"page.film.value.file.end > {before}")

        page.open(f"{address}/lessons")
        page.wait("document.querySelectorAll('.choices a').length === 10")
        page.run("document.querySelector('.choices a').click()")
        press("Ask: node 3", "Kill: node 1", "Ask: node 3", "Kill: node 2", "Ask: node 3")
        assert "No answer." in text()
        assert page.run("document.querySelector('h1').innerText").startswith("Nobody leads.")
        press("Start: node 1")
        assert "That was all." in text()
        page.press("ArrowRight")
        assert page.run("page.t.value === page.film.value.file.end")
        page.run("""document.querySelector('[aria-label="Play backwards"]').click()""")
        page.wait("page.t.value < page.film.value.file.end")

        page.open(f"{address}/play/1-one-promise")
        page.wait("document.querySelector('h2')?.innerText === 'One promise is enough'")
        press("Ask: node 3", "Deliver the Accept from node 3 to node 1", "Kill: node 3", "Ask: node 2")
        assert "You have won. Slot 0 was chosen in round" in text()
        page.wait("document.querySelector('h1').innerText === 'The cluster has broken its word.'")
