"""The web UI's gallery view, which generates each counterexample when it is first opened.

The search runs in a child process, because it takes seconds and patches classes that the other views use. The browser
receives the index on connecting, and sends `{"open": "any-vrnd"}` to request a replay.
"""
# mypy: disallow-untyped-calls=False
# See paxos_twisted.server.web.http.

import os
import sys
from contextlib import suppress
from typing import Any, Final

import msgspec
from twisted.internet.defer import CancelledError, Deferred, DeferredSemaphore
from twisted.internet.error import ProcessDone, ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.python.failure import Failure

from paxos_twisted_lab.local import child
from paxos_twisted_lab.simulator.counterexamples import gallery
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.server import Send, ViewSession

SEARCHES_MAX: Final = 2
"""The maximum number of concurrent searches. Further requests wait, and each connection has at most one."""


class ReplayCache:
    """Gallery entries, generated on demand and kept for the lifetime of the server."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._entries: dict[str, bytes] = {}
        self._semaphore = DeferredSemaphore(SEARCHES_MAX)

    async def get(self, name: str) -> bytes:
        """Return a mutant's `GalleryEntry` as JSON. Cancellation stops the search."""
        if name not in self._entries:
            async with self._semaphore:
                search = _SearchProtocol()
                command = [sys.executable, "-P", "-m", child.__name__, str(os.getpid()), gallery.__name__, name]
                self._reactor.spawnProcess(search, sys.executable, command, os.environ, childFDs={0: "w", 1: "r", 2: 2})
                self._entries[name] = await search.result
        return self._entries[name]


class GallerySession(ViewSession):
    """The gallery of one browser connection."""

    def __init__(self, replays: ReplayCache, send: Send) -> None:
        self._replays = replays
        self._send = send
        self._request: Deferred[bytes] | None = None
        send({"index": [gallery.describe_mutant(mutant) for mutant in gallery.sort_mutants()]})

    def on_message(self, message: Any) -> None:
        """Request a replay, in place of any that is still pending."""
        match message:
            case {"open": str(name)}:
                if name not in MUTANTS:
                    raise ValueError(f"There is no rule named {name!r}.")
                self.close()
                self._request = Deferred.fromCoroutine(self._replays.get(name))
                self._request.addCallbacks(lambda entry: self._send({"entry": msgspec.Raw(entry)}), self._on_failure)
            case _:
                raise ValueError(f"invalid gallery request: {message!r}")

    def close(self) -> None:
        """Cancel the pending request."""
        if self._request is not None:
            self._request.cancel()

    def _on_failure(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._send({"error": f"The search for a counterexample failed. {failure.getErrorMessage()}"})


class _SearchProtocol(ProcessProtocol):
    """Collector of a child's output. Unlike `getProcessOutput`, it kills the child on cancellation."""

    def __init__(self) -> None:
        self.result: Deferred[bytes] = Deferred(lambda _: self._kill())
        self._chunks: list[bytes] = []

    def outReceived(self, data: bytes) -> None:
        self._chunks.append(data)

    def processEnded(self, reason: Failure) -> None:
        if self.result.called:
            return
        if reason.check(ProcessDone):
            self.result.callback(b"".join(self._chunks))
        else:
            self.result.errback(reason)

    def _kill(self) -> None:
        assert self.transport is not None
        with suppress(ProcessExitedAlready):
            self.transport.signalProcess("KILL")
