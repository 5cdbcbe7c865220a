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
from twisted.internet.interfaces import IListeningPort, IReactorTime
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.transport.errors import describe_network_error

POLL_INTERVAL_S: Final = 0.02
"""Time between leadership checks, equal to one engine tick."""

HOOK_SHUTDOWN_TIMEOUT_S: Final = 5.0
"""Maximum time to wait for hooks at shutdown. A hook that runs `arping` takes about a second."""

HOOK_OUTPUT_BYTES_MAX: Final = 2000
"""Maximum number of trailing bytes of hook output to log."""

log = Logger()


class ServiceAddress(Service):
    """Service that binds the service address and runs hooks as leadership changes.

    Hooks receive `PAXOS_NODE_ID` and `PAXOS_IS_LEADER` (1 or 0) in their environment.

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

    name = "service address"

    def __init__(
        self,
        clock: IReactorTime,
        node: NodeId,
        is_leader: Callable[[], bool],
        *,
        address: Address | None = None,
        listen: Callable[[Address], IListeningPort],
        on_promote: str = "",
        on_demote: str = "",
        run_command: Callable[[str, dict[str, str]], Any] | None = None,
    ) -> None:
        self.port: IListeningPort | None = None
        """The listening port, while this node holds the service address."""
        self.bind_failures = 0
        """Number of failed attempts to bind the service address."""
        self._node = node
        self._is_leader = is_leader
        self._address = address
        self._listen = listen
        self._on_promote = on_promote
        self._on_demote = on_demote
        self._run_command = run_command or (
            lambda command, environment: ShellCommand(clock, command, environment).finished
        )
        self._was_leader = False
        self._running_hook: Any = None
        self._pending_hooks: list[str] = []
        self._hooks_finished: Deferred[None] | None = None  # Set while shutdown waits for hooks.
        self._poll_loop = LoopingCall(self._poll_leadership)
        self._poll_loop.clock = clock

    def startService(self) -> None:
        """Run the demotion hook to clean up after a possible crash, and start polling leadership."""
        super().startService()  # type: ignore[no-untyped-call]
        self._on_role_change(False)
        loop_done = self._poll_loop.start(POLL_INTERVAL_S, now=False)
        loop_done.addErrback(lambda failure: log.failure("service address polling failed", failure))

    def stopService(self) -> Any:
        """Release the service address, and return a Deferred that fires when the hooks have finished."""
        super().stopService()  # type: ignore[no-untyped-call]
        if self._poll_loop.running:
            self._poll_loop.stop()
        if self._was_leader:
            self._on_role_change(False)
        return DeferredList([maybeDeferred(self._close), self._wait_for_hooks()])

    def _poll_leadership(self) -> None:
        is_leader = self._is_leader()
        if is_leader is not self._was_leader:
            self._on_role_change(is_leader)
        if is_leader and self.port is None and self._address is not None:
            self._open(self._address)
        elif not is_leader and self.port is not None:
            self._close()

    def _open(self, address: Address) -> None:
        try:
            self.port = self._listen(address)
        except CannotListenError as error:
            if not self.bind_failures:
                log.info(
                    "cannot bind service address {service}; retrying: {error}",
                    service=str(address),
                    error=describe_network_error(error),
                )
            self.bind_failures += 1
            return
        log.info("node {node} acquired service address {service}", node=self._node, service=str(address))

    def _close(self) -> Any:
        port, self.port = self.port, None
        if port is None:
            return None
        log.info("node {node} released the service address", node=self._node)
        return port.stopListening()

    # Hooks run one at a time. A newer role change replaces a hook that has not started.

    def _on_role_change(self, is_leader: bool) -> None:
        self._was_leader = is_leader
        command = self._on_promote if is_leader else self._on_demote
        self._pending_hooks = [command] if command else []
        self._run_next_hook()

    def _run_next_hook(self) -> None:
        if self._running_hook is not None or not self._pending_hooks:
            return
        command = self._pending_hooks.pop()
        environment = os.environ | {"PAXOS_NODE_ID": str(self._node), "PAXOS_IS_LEADER": str(int(self._was_leader))}
        self._running_hook = self._run_command(command, environment)
        self._running_hook.addCallbacks(
            lambda result: _log_hook_result(command, *result),
            lambda failure: log.failure("cannot run hook {command}", failure, command=command),
        )
        self._running_hook.addBoth(lambda _: self._on_hook_finished())

    def _on_hook_finished(self) -> None:
        self._running_hook = None
        self._run_next_hook()
        if self._running_hook is None and self._hooks_finished is not None:
            finished, self._hooks_finished = self._hooks_finished, None
            finished.callback(None)

    def _wait_for_hooks(self) -> Deferred[None]:
        """Return a Deferred that fires when all hooks have finished, or after `HOOK_SHUTDOWN_TIMEOUT_S`."""
        finished: Deferred[None] = Deferred()
        if self._running_hook is None:
            finished.callback(None)
            return finished
        self._hooks_finished = finished
        warning = "hooks did not finish within {s:g} s; continuing shutdown"
        return finished.addTimeout(HOOK_SHUTDOWN_TIMEOUT_S, self._poll_loop.clock, lambda _, s: log.warn(warning, s=s))


class ShellCommand(ProcessProtocol):
    """A hook process. It is finished when the shell exits, even if a background child keeps its pipes open."""

    def __init__(self, reactor: Any, command: str, environment: dict[str, str]) -> None:
        self.finished: Deferred[tuple[bytes, int]] = Deferred()
        """Deferred of (trailing output, exit code). The code is -N if signal N killed the shell."""
        self._reactor = reactor
        self._output = b""
        reactor.spawnProcess(self, "/bin/sh", ["/bin/sh", "-c", command], environment)

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        """Keep the tail of the combined stdout and stderr."""
        self._output = (self._output + data)[-HOOK_OUTPUT_BYTES_MAX:]

    def processExited(self, reason: Failure) -> None:
        """Report the result after a short delay, since output may still be in the pipes."""
        error: Any = reason.value
        exit_code = -error.signal if error.exitCode is None else error.exitCode
        self._reactor.callLater(POLL_INTERVAL_S, lambda: self.finished.callback((self._output, exit_code)))


def _log_hook_result(command: str, output: bytes, exit_code: int) -> None:
    text = output.decode(errors="replace").strip()
    if exit_code:
        log.error(
            "hook {command} exited with {code}: {output}", command=shlex.quote(command), code=exit_code, output=text
        )
    else:
        log.info("hook {command} finished: {output}", command=shlex.quote(command), output=text or "ok")
