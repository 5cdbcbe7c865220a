"""The cluster of this machine on the page: what its nodes tell, and orders to break and to mend them.

A page says {"ask": 2, "after": …} to hear what node 2 has noted since, or {"order": "kill", "node": 2}.
"""
# mypy: disallow-untyped-calls=False
# (see paxos_twisted.server.web.http)

from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.logger import Logger
from twisted.web.client import Agent, HTTPConnectionPool, ResponseFailed, readBody

from paxos_twisted.admin.admin_client import NodeError, NodeStatus
from paxos_twisted.admin.ui_actions import MEND, RULES, rules_for, trouble_of
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ConfigError
from paxos_twisted.config.discovery import LOCAL_DIRECTORY
from paxos_twisted.observability.recording import Film
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.faults import FREEZE, KILL, MESSAGES, Blow, Fault
from paxos_twisted_lab.local.backend import Processes
from paxos_twisted_lab.local.cluster import FROZEN, GONE, LocalCluster
from paxos_twisted_lab.webui.server import Session, Tell

ORDERS: Final = (KILL, FREEZE, *RULES, MEND)

BUSY: Final = "busy"
"""An order is being carried out."""

SILENT_S: Final = 5.0
"""A frozen node does not answer."""


class ClusterPart:
    """Serves pages that show the cluster in a folder."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._troubles: dict[NodeId, str] = {}  # CUT, SLOW, BUSY: what one does not see at the process

    def __call__(self, tell: Tell) -> Session:
        """A page has come.

        Raises:
            ValueError: there is no cluster.
        """
        return _Visit(Processes(open_cluster(self._directory)), self._troubles, tell)


def open_cluster(directory: Path) -> LocalCluster:
    """The cluster in a folder.

    Raises:
        ValueError: there is none. The text says what to do.
    """
    try:
        cluster = LocalCluster(directory, dies_with_us=False)
    except ClusterError:
        where = "" if directory == Path(LOCAL_DIRECTORY) else f" --dir {directory}"
        raise ValueError(f"There is no cluster yet. Start one in another terminal: paxoscluster up{where}") from None
    except ConfigError as error:
        raise ValueError(str(error)) from error
    if cluster.config.is_encrypted and not cluster.config.has_open_pages:
        raise ValueError(f"This page needs the line `pages: open` in {cluster.config_path}. Or type: paxosctl live")
    return cluster


class _Visit:
    """One page."""

    _log = Logger()

    def __init__(self, world: Processes, troubles: dict[NodeId, str], tell: Tell) -> None:
        self._world = world
        self._members = world.config.members
        self._troubles = troubles
        self._told: dict[NodeId, str] | None = None
        self._tell = tell
        self._pool = HTTPConnectionPool(world.clock)
        self._agent = Agent(world.clock, pool=self._pool)
        shared = world.config.shared
        film = Film(shared.cluster, shared.engine, shared.application, self._members, 0)
        tell({"film": film.packed() | {"live": {node: str(node) for node in self._members}}})
        self._begin(self._find_rules())

    def hear(self, message: Any) -> None:
        """See `Session`."""
        match message:
            case {"ask": int(node), "after": int(after), "number": int(number)} if node in self._members:
                self._look()
                self._begin(self._ask(NodeId(node), after, number))
            case {"order": str(order), "node": int(node)} if order in ORDERS and node in self._members:
                self._begin(self._obey(order, NodeId(node)))
            case _:
                raise ValueError(f"the cluster does not understand {message!r}")

    def end(self) -> None:
        """See `Session`."""
        self._tell = lambda message: None
        self._begin(self._pool.closeCachedConnections())

    def _begin(self, work: Coroutine[Any, Any, None] | Deferred[None]) -> None:
        done = work if isinstance(work, Deferred) else Deferred.fromCoroutine(work)
        done.addErrback(lambda failure: self._log.failure("a page of the cluster could not be served", failure))

    async def _ask(self, node: NodeId, after: int, number: int) -> None:
        """Tell what a node has noted; None: nobody listens there. `number`: of the question."""
        told = None
        place = f"http://{self._world.config.node(node).http}/reels?after={after}"
        try:
            answer = await self._agent.request(b"GET", place.encode()).addTimeout(SILENT_S, self._world.clock)
            told = msgspec.Raw(await readBody(answer).addTimeout(SILENT_S, self._world.clock))
        except TimeoutError:
            return  # the page notices it, too
        except (ConnectError, ConnectionLost, ResponseFailed):
            pass
        self._tell({"number": number, "told": told})

    async def _obey(self, order: str, node: NodeId) -> None:
        trouble = self._trouble(node)
        if trouble == BUSY or bool(trouble) != (order == MEND):
            return  # somebody else was faster
        self._troubles[node] = BUSY
        self._look()
        try:
            if order == MEND:
                await self._world.mend(Blow(_fault(trouble, node), 0, 0))
            else:
                await self._world.strike(_fault(order, node))
            trouble = order
        except (ClusterError, NodeError) as error:
            self._tell({"error": str(error)})
        finally:
            self._troubles[node] = trouble if trouble in RULES else ""
        self._look()

    def _trouble(self, node: NodeId) -> str:
        """The order that has brought a node where it is; BUSY; or nothing."""
        known = self._troubles.get(node, "")
        if known == BUSY:
            return BUSY
        state = self._world.cluster.state(node)
        if state == GONE:
            self._troubles[node] = ""  # its next process knows no rules
        return {GONE: KILL, FROZEN: FREEZE}.get(state, known)

    def _look(self) -> None:
        """Tell what is wrong with the nodes, if that has changed."""
        troubles = {node: trouble for node in self._members if (trouble := self._trouble(node))}
        if troubles != self._told:
            self._told = troubles
            self._tell({"troubles": troubles})

    async def _find_rules(self) -> None:
        """Somebody may have cut off a node before."""
        for node, status in (await self._world.status()).items():
            if isinstance(status, NodeStatus) and self._troubles.get(node) != BUSY:
                self._troubles[node] = trouble_of(status.faults or ())


def _fault(order: str, node: NodeId) -> Fault:
    if order in RULES:
        return Fault(MESSAGES, (node,), {"rules": rules_for(order, node)})
    return Fault(order, (node,))
