"""Tests of how the gallery view schedules searches. `test_server.py` runs a real one."""
# mypy: disallow-untyped-calls=False

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.error import ProcessDone, ProcessTerminated
from twisted.python.failure import Failure

from paxos_twisted_lab.simulator.checks.invariants import Violation
from paxos_twisted_lab.simulator.counterexamples import shrink
from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.gallery import SEARCHES_MAX, GallerySession, ReplayCache


class GalleryHarness:
    """A gallery whose child processes finish when the test says so."""

    def __init__(self) -> None:
        self.searches: list[Any] = []
        self.sent: list[Any] = []
        self._replays = ReplayCache(self)

    def spawnProcess(self, protocol: Any, *_: Any, **__: Any) -> None:
        protocol.makeConnection(Mock())
        self.searches.append(protocol)

    def open(self, name: str) -> GallerySession:
        session = GallerySession(self._replays, self.sent.append)
        session.on_message({"open": name})
        return session


def test_leaving_kills_the_search_and_starts_a_waiting_one() -> None:
    gallery = GalleryHarness()
    sessions = [gallery.open(name) for name in CORE_RULES]
    assert len(gallery.searches) == SEARCHES_MAX
    sessions[0].close()
    gallery.searches[0].transport.signalProcess.assert_called_once_with("KILL")
    gallery.searches[0].processEnded(Failure(ProcessTerminated(signal=9)))
    assert len(gallery.searches) == SEARCHES_MAX + 1
    assert all("index" in message for message in gallery.sent)


def test_only_successful_searches_are_cached() -> None:
    gallery = GalleryHarness()
    gallery.open("any-vrnd")
    gallery.searches[0].processEnded(Failure(ProcessTerminated(1)))
    assert "exit code 1" in gallery.sent[-1]["error"]
    gallery.open("any-vrnd")
    gallery.searches[1].outReceived(b"{}")
    gallery.searches[1].processEnded(Failure(ProcessDone(0)))
    gallery.open("any-vrnd")
    assert (len(gallery.searches), bytes(gallery.sent[-1]["entry"])) == (2, b"{}")


@pytest.mark.parametrize("name", CORE_RULES)
def test_stored_counterexample_still_violates_agreement(name: str) -> None:
    seed, excluded = shrink.SHRUNK_CASES[name]
    violation = shrink.run_small_cluster(MUTANTS[name], seed, excluded).violation
    assert violation is not None, "run: make golden"
    assert violation.invariant == "agreement"


def test_shrunk_case_is_used_only_while_it_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cases are a cache, so a change of timing only makes the search slower."""
    failing, passing = shrink.ShrinkResult(Violation.from_exception(ValueError()), ()), shrink.ShrinkResult(None, ())
    monkeypatch.setattr(shrink, "run_small_cluster", lambda *args, **options: failing)
    assert shrink.find_minimal_case(MUTANTS["any-vrnd"])[:2] == shrink.SHRUNK_CASES["any-vrnd"]
    monkeypatch.setattr(
        shrink, "run_small_cluster", lambda _, seed, excluded=(), **options: passing if excluded else failing
    )
    assert not shrink.find_minimal_case(MUTANTS["any-vrnd"]).excluded
