"""The three situations of the EPaxos course text, played on five real replicas, with the messages that they sent.

The text numbers replicas from 0; our nodes have the ids 1 to 5. So replica 0 of the text is node 1 here, and the text's
instance 3.0 is the first one of node 4. In every situation a fast quorum has three replicas: the owner and the next
two.

1. *Fast path.* Two conflicting writes, at replica 0 and then at replica 3. The first is committed everywhere before the
   second begins, so all replicas see the same dependencies: one round trip each.
2. *Slow path.* The same, but the Commits of replica 0 are paused. Replica 3 and its next peer do not know the first
   write, its other peer, replica 0, does: the answers differ, and it takes a second round trip to agree.
3. *A read that waits for execution.* A write at replica 0, whose Commits are paused, and a read at replica 2. Replica 2
   has pre-accepted the write: the read depends on it, is committed, and waits until the write is committed and
   executed, too.
"""

from random import Random
from typing import Final

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted.apps.kv.json import show
from paxos_twisted.apps.kv.state_machine import Get, Put, Value
from paxos_twisted.common.types import NodeId
from paxos_twisted_client.pool import Pool
from paxos_twisted_client.session import OK, Request
from paxos_twisted_client.timeouts import Patience
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.faults import MESSAGES, Fault

NODES: Final = 5
PAUSE_MS: Final = 2000
"""How long Commits are held back."""

CONFIG: Final = "epaxos: {answer: 20s, recover: 60s, hold: 60s}\ntimeouts: {catch_up: 30s}\n"
"""Nobody helps a paused instance along: neither its owner, by asking all replicas, nor others, by recovering it."""

PATIENCE: Final = Patience(read_s=20.0, request_s=30.0)
"""A request that waits for a paused commit must not be repeated: it would be proposed once more."""

KINDS: Final = ("PreAccept", "Accept", "Commit")
"""Messages that the text speaks of."""


async def course(play: Play) -> None:
    """Play the three situations."""
    await play.begin(clients=0)
    await play.world.lines()  # from here on they are told
    teacher = _Teacher(play)
    await teacher.begin("two conflicting writes")
    await teacher.ask(0, Put("a", b"zero"), "fast")
    await play.quiet()
    await teacher.ask(3, Put("a", b"three"), "fast")
    await teacher.end()

    await teacher.begin("the same with paused commits", is_paused=True)
    await teacher.ask(0, Put("a", b"zero again"), "fast")
    await teacher.ask(3, Put("a", b"three again"), "slow")
    await teacher.end()

    await teacher.begin("a read that waits for a paused commit", is_paused=True)
    await teacher.ask(0, Put("b", b"new"))
    read = await teacher.ask(2, Get("b"))
    waited_ms = (read.finished_ns - teacher.begun_ns) / 1e6
    is_right = read.result == Value(b"new") and waited_ms >= PAUSE_MS
    text = f"answered {waited_ms:,.0f} ms after commits were paused: {read.result}"
    play.note([Check("the read waits, and sees the write", Verdict.OK if is_right else Verdict.VIOLATION, text)])
    await teacher.end()


class _Teacher:
    """Asks single replicas, and tells what they said to each other. Replicas count from 0."""

    begun_ns = 0

    def __init__(self, play: Play) -> None:
        self._play = play
        self._number = 0

    async def begin(self, title: str, *, is_paused: bool = False) -> None:
        """A new situation, when all is quiet. `is_paused`: the Commits of replica 0 are held back."""
        play = self._play
        await play.quiet()
        self._number += 1
        play.show.done(f"{self._number} {title}")
        self.begun_ns = play.world.now_ns()
        rules = [f"1->* kinds=Commit pause={PAUSE_MS}ms"] if is_paused else []
        self._blow = await play.world.strike(Fault(MESSAGES, (NodeId(1),), {"rules": rules}))

    async def ask(self, replica: int, op: Get | Put, path: str = "") -> Request:
        """Make a request at one replica. `path`: the one that it should take; empty: any."""
        world, node = self._play.world, self._play.world.config.nodes[replica]
        pool = Pool(
            world.clock,
            [node.address],
            cluster=world.config.shared.cluster,
            application="kv",
            patience=PATIENCE,
            rng=Random(self._play.rng.getrandbits(64)),
            now_ns=world.now_ns,
            endpoint=world.dial,
        )
        before = await self._commits(node.id)
        request = await pool.session().call(op)
        await pool.close()
        after = await self._commits(node.id)
        took = " and ".join(path for path in after for _ in range(after[path] - before.get(path, 0)))
        what = f"put {op.key} {show(op.value)}" if isinstance(op, Put) else f"get {op.key}"
        name = f"{self._number} {what} at replica {replica}"
        text = f"{took} path, {(request.finished_ns - request.started_ns) / 1e6:.1f} ms {request.text}".rstrip()
        is_right = request.outcome == OK and path in ("", took)
        self._play.note([Check(name, Verdict.OK if is_right else Verdict.VIOLATION, text)])
        self._play.show.said(f"replica {replica}: {what}   ({text})")
        return request

    async def end(self) -> None:
        """Let everything come to rest, and tell the messages."""
        play = self._play
        await play.quiet()
        await play.world.mend(self._blow)
        for line in await play.world.lines():
            if line.kind in KINDS:
                after_ms = round((line.time_ns - self.begun_ns) / 1e6, 3)
                to = [node - 1 for node in line.to]
                told = {"situation": self._number, "ms": after_ms, "sender": line.node - 1, "receivers": to}
                play.scene.events.append({**told, "text": f"{line.kind}: {line.text}"})
                play.show.said(
                    f"  +{after_ms:.1f} ms  {line.node - 1} to {', '.join(map(str, to))}: {line.kind}: {line.text}"
                )

    async def _commits(self, node: NodeId) -> dict[str, int]:
        status = (await self._play.world.status())[node]
        assert isinstance(status, NodeStatus)
        return status.commits
