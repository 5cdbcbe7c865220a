"""A stable client address that moves with the leader.

Consensus alone decides leadership. If the address moves late, or two nodes hold it, a client may be redirected but
never gets a wrong result. There are two mechanisms:

- Port takeover, on one host. All nodes have the same service address, and the leader binds it, retrying while it is in
  use. Safety does not depend on the port acting as a lock.
- A virtual IP, across hosts. Operator-supplied hooks add the address on promotion and remove it on demotion. Nodes must
  listen on all interfaces. A crashed node cannot remove the address, so the demotion hook also runs at startup.

Clients that know the addresses of all nodes need neither.
"""

import os
import shlex
from collections.abc import Callable
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.transport.interfaces import ListeningPort

LOOK_S: Final = 0.02
"""Time between leadership checks, equal to one engine tick."""

COMMANDS_END_S: Final = 5.0
"""Maximum time to wait for hooks at shutdown. A hook that runs `arping` takes about a second."""

SAID_BYTES: Final = 2000
"""Maximum number of trailing bytes of hook output to log."""

log = Logger()


class FrontDoor(Service):
    """Service that binds the service address and runs hooks as leadership changes.

    Hooks receive `PAXOS_NODE_ID` and `PAXOS_LEADS` (1 or 0) in their environment.

    Args:
        clock: The reactor.
        node: This node's ID.
        is_leader: Returns whether this node is currently the leader.
        address: The address to bind while leading, or None to run only the hooks.
        listen: Starts accepting clients on an address.
        on_promote: Shell command to run on becoming the leader, or an empty string.
        on_demote: Shell command to run at startup and on losing leadership, or an empty string.
        run_command: Runs a command with an environment, and returns a Deferred of (output, exit code).
    """

    name = "front door"

    def __init__(
        self,
        clock: IReactorTime,
        node: NodeId,
        leads: Callable[[], bool],
        *,
        service: Address | None = None,
        listen: Callable[[Address], ListeningPort],
        on_lead: str = "",
        on_follow: str = "",
        run: Callable[[str, dict[str, str]], Any] | None = None,
    ) -> None:
        self.port: ListeningPort | None = None
        """The listening port, while this node holds the service address."""
        self.refused = 0
        """Number of failed attempts to bind the service address."""
        self._node = node
        self._leads = leads
        self._service = service
        self._listen = listen
        self._on_lead = on_lead
        self._on_follow = on_follow
        self._run = run or (lambda command, environment: ShellCommand(clock, command, environment).ended)
        self._is_leading = False
        self._hook: Any = None
        self._hooks_due: list[str] = []
        self._hooks_ended: Deferred[None] | None = None  # Set while shutdown waits for hooks.
        self._look = LoopingCall(self._follow_leader)
        self._look.clock = clock

    def startService(self) -> None:
        """Run the demotion hook to clean up after a possible crash, and start polling leadership."""
        super().startService()  # type: ignore[no-untyped-call]
        self._change(False)
        looking = self._look.start(LOOK_S, now=False)
        looking.addErrback(lambda failure: log.failure("the front door is stuck", failure))

    def stopService(self) -> Any:
        """Release the service address, and return a Deferred that fires when the hooks have finished."""
        super().stopService()  # type: ignore[no-untyped-call]
        if self._look.running:
            self._look.stop()
        if self._is_leading:
            self._change(False)
        return DeferredList([maybeDeferred(self._close), self._last_hook()])

    def _follow_leader(self) -> None:
        leads = self._leads()
        if leads is not self._is_leading:
            self._change(leads)
        if leads and self.port is None and self._service is not None:
            self._open(self._service)
        elif not leads and self.port is not None:
            self._close()

    def _open(self, service: Address) -> None:
        try:
            self.port = self._listen(service)
        except CannotListenError as error:
            if not self.refused:
                log.info(
                    "the service address {service} is taken: {error}", service=str(service), error=error.socketError
                )
            self.refused += 1
            return
        log.info("node {node} serves clients at {service}", node=self._node, service=str(service))

    def _close(self) -> Any:
        port, self.port = self.port, None
        if port is None:
            return None
        log.info("node {node} has left the service address", node=self._node)
        return port.stopListening()

    # Hooks run one at a time. A newer role change replaces a hook that has not started.

    def _change(self, leads: bool) -> None:
        self._is_leading = leads
        command = self._on_lead if leads else self._on_follow
        self._hooks_due = [command] if command else []
        self._run_next()

    def _run_next(self) -> None:
        if self._hook is not None or not self._hooks_due:
            return
        command = self._hooks_due.pop()
        environment = os.environ | {"PAXOS_NODE_ID": str(self._node), "PAXOS_LEADS": str(int(self._is_leading))}
        self._hook = self._run(command, environment)
        self._hook.addCallbacks(
            lambda result: _tell(command, *result),
            lambda failure: log.failure("{command} failed", failure, command=command),
        )
        self._hook.addBoth(lambda _: self._hook_ended())

    def _hook_ended(self) -> None:
        self._hook = None
        self._run_next()
        if self._hook is None and self._hooks_ended is not None:
            ended, self._hooks_ended = self._hooks_ended, None
            ended.callback(None)

    def _last_hook(self) -> "Deferred[None]":
        """Return a Deferred that fires when all hooks have finished, or after `HOOK_SHUTDOWN_TIMEOUT_S`."""
        ended: Deferred[None] = Deferred()
        if self._hook is None:
            ended.callback(None)
            return ended
        self._hooks_ended = ended
        late = "the operator's commands have not ended after {s:g} s; the node does not wait any longer"
        return ended.addTimeout(COMMANDS_END_S, self._look.clock, lambda _, s: log.warn(late, s=s))


class ShellCommand(ProcessProtocol):
    """A hook process. It is finished when the shell exits, even if a background child keeps its pipes open."""

    def __init__(self, reactor: Any, command: str, environment: dict[str, str]) -> None:
        self.ended: Deferred[tuple[bytes, int]] = Deferred()
        """Deferred of (trailing output, exit code). The code is -N if signal N killed the shell."""
        self._reactor = reactor
        self._said = b""
        reactor.spawnProcess(self, "/bin/sh", ["/bin/sh", "-c", command], environment)

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        """Keep the tail of the combined stdout and stderr."""
        self._said = (self._said + data)[-SAID_BYTES:]

    def processExited(self, reason: Failure) -> None:
        """Report the result after a short delay, since output may still be in the pipes."""
        error: Any = reason.value
        code = -error.signal if error.exitCode is None else error.exitCode
        self._reactor.callLater(LOOK_S, lambda: self.ended.callback((self._said, code)))


def _tell(command: str, last_words: bytes, code: int) -> None:
    said = last_words.decode(errors="replace").strip()
    if code:
        log.error("{command} ended with {code}: {said}", command=shlex.quote(command), code=code, said=said)
    else:
        log.info("{command} has run: {said}", command=shlex.quote(command), said=said or "ok")
