"""How fast a long film opens and plays in Chromium, and what the page asks for.

    python -m benchmarks.page [--messages 10000] [--seconds 5]

Chromium runs without a window and without a graphics card, so it draws more slowly than that of a reader.
"""

import gzip
import tempfile
import time
from pathlib import Path
from statistics import quantiles
from typing import Final

import click

from benchmarks.options import COUNT, LENGTH
from paxos_twisted.lab.simulator.applications import Habits
from paxos_twisted.lab.simulator.cluster import Cluster
from paxos_twisted.lab.simulator.film import Recorder
from paxos_twisted.lab.simulator.trace import Trace
from paxos_twisted.observe.film import Film, page_with
from tests.lab.browser import CHROMIUM, Browser

SPEEDS: Final = {"Slow": 20, "Quick": 100, "Real time": 1000}

OPENED: Final = "window.opened && new Promise(done => requestAnimationFrame(() => done(performance.now())))"
"""Milliseconds from the click to the first frame with pictures."""

PLAY: Final = """new Promise(done => {
  const {start, end} = page.film.value.file, times = [];
  page.speed.value = %d; page.go((start + end) / 2, true);
  requestAnimationFrame(function frame(now) {
    if (!page.playing.value) page.go(start, true);
    times.push(now);
    now - times[0] < %d ? requestAnimationFrame(frame) : done(times.slice(1).map((time, i) => time - times[i]));
  });
})"""
"""Milliseconds from each frame to the next one."""


def long_film(messages: int) -> Film:
    """Five nodes and eight clients. The leader dies in the middle."""
    recorder = Recorder("A long film")
    cluster = Cluster("page", nodes=5, trace=Trace(0, film=recorder))
    cluster.start()
    cluster.add_clients(8, Habits(requests=10**6))
    film = recorder.film()
    cluster.run_until(lambda: len(film.messages) >= messages // 2, 10**6, "half of the film is there")
    cluster.kill(cluster.leader() or cluster.ids[0])
    cluster.run_until(lambda: len(film.messages) >= messages, 10**6, "the film is there")
    return recorder.film()


def _busy_ms(browser: Browser) -> float:
    """Processor time of the page's main thread so far."""
    metrics = browser.call("Performance.getMetrics")["metrics"]
    return 1e3 * float(next(one["value"] for one in metrics if one["name"] == "ThreadTime"))


def _size(page: str) -> str:
    return f"{len(page.encode()) // 1000} KB, {len(gzip.compress(page.encode())) // 1000} KB compressed"


@click.command()
@click.option("--messages", default=10_000, show_default=True, type=COUNT, help="In the film.")
@click.option("--seconds", default=5.0, show_default=True, type=LENGTH, help="It plays so long at each speed.")
def main(messages: int, seconds: float) -> None:
    """Open a long film, and play it."""
    if CHROMIUM is None:
        raise click.ClickException("there is no chromium")
    film = long_film(messages)
    click.echo(f"the page alone: {_size(page_with({}))}\nwith {len(film.messages):,} messages: {_size(film.page())}")
    with tempfile.TemporaryDirectory() as place, Browser(Path(place) / "browser") as browser:
        file = Path(place) / "film.html"
        file.write_text(film.page(), encoding="utf-8")
        time.sleep(2)  # the browser itself has to start
        browser.call("Performance.enable")
        browser.open(file.as_uri())
        click.echo(f"opens in {browser.wait(OPENED):.0f} ms")
        for name, speed in SPEEDS.items():
            before_ms = _busy_ms(browser)
            frames_ms = browser.run(PLAY % (speed, seconds * 1e3))
            click.echo(
                f"{name}: {1e3 * len(frames_ms) / sum(frames_ms):.1f} frames/s, "
                f"95 % within {quantiles(frames_ms, n=20)[-1]:.0f} ms, "
                f"main thread {(_busy_ms(browser) - before_ms) / len(frames_ms):.1f} ms a frame"
            )
        asked = browser.run("performance.getEntriesByType('resource').map(one => one.name)")
        click.echo(f"it has asked for: {', '.join(asked) or 'nothing'}")


if __name__ == "__main__":
    main()
