"""The load: shipped clients with the habits of an application's users, every call recorded.

They use the client library as `bankclient --bench` does. Unlike the bench they go on for as long as somebody wants,
can be brought to rest and set going again, and hand over what was recorded since the last rest.
"""

from array import array
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList

from paxos_twisted.admin.consistency_check import LEADERLESS
from paxos_twisted.apps.generator import Habits
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.failover.loaders import Calls, calls_of_history
from paxos_twisted.checker.history import History, read_history
from paxos_twisted.transport.interfaces import DelayedCall
from paxos_twisted_client.cli.statistics import GapMeter, summarize
from paxos_twisted_client.connection import CAUSES
from paxos_twisted_client.node_selection import FIRST, ROUND_ROBIN, starts
from paxos_twisted_client.pool import Pool
from paxos_twisted_client.session import OK, REFUSED, Request
from paxos_twisted_client.timeouts import Patience
from paxos_twisted_lab.backend import World
from paxos_twisted_lab.windowed_checker import AnyHistory, AnyOperation, append

AUDIT_ATTEMPTS: Final = 5
"""A reading that got no answer is repeated this often; each attempt is as patient as any request."""

MANY_KEYS_SHARE: Final = 0.05
"""Operations that touch several keys. With more of them, the search for an order takes long."""

REQUEST_S: Final = 60.0
"""A request without an answer for so long is given up."""

MS: Final = 1_000_000


class LoadError(Exception):
    """The clients cannot go on. The text says why."""


class Load:
    """A number of clients, each with a connection of its own.

    Args:
        clients: how many; client i keeps 1 + i % `outstanding` requests under way.
        keys: accounts, keys, rooms or auctions that they use. Few: they are to get into each other's way.
        requests: each client makes so many, and then rests; None: it never does.
        think_s: mean pause between an answer and the next request; 0: none.
        loss: share of messages to and from nodes that is lost.
        read_s: how long they wait for a silent node; None: as long as all clients.
        rng: everything random.
    """

    def __init__(
        self,
        world: World,
        *,
        keys: int,
        clients: int,
        rng: Random,
        outstanding: int = 1,
        requests: int | None = None,
        think_s: float = 0.0,
        loss: float = 0.0,
        read_s: float | None = None,
    ) -> None:
        self.world = world
        app = APPLICATIONS[world.config.shared.application]
        self.users = app.users()
        self.habits = Habits(accounts=keys, transfer_share=MANY_KEYS_SHARE)
        self.requests = requests
        self.think_s = think_s
        self.rng = rng
        self.answered = 0
        """Since the beginning. So are all numbers here."""
        self.refused = 0
        self.unknown = 0
        self.reads = 0
        """Answered, and no slot was taken."""
        self.rereads = 0
        """Copies of reads beyond the first, where each copy may be executed, which harms nobody."""
        self.is_resting = True
        self.history: AnyHistory = History()
        """What happened since the last `take`."""
        self.guests: Sequence[Calls] = ()
        """Of clients on other machines, see `join`."""
        self.watchers: list[Callable[[_Client, Request], object]] = []
        """Callbacks for each completed request."""
        self.read_types = app.state_machine().read_types
        patience = Patience(request_s=REQUEST_S, read_s=read_s or Patience().read_s)
        shared, addresses = world.config.shared, [node.address for node in world.config.nodes]
        # Where every node serves, clients begin with different ones.
        orders = starts(ROUND_ROBIN if shared.engine in LEADERLESS else FIRST, addresses)
        self.clients = [
            _Client(
                self,
                index,
                Pool(
                    world.clock,
                    orders[index % len(orders)],
                    cluster=shared.cluster,
                    application=app.name,
                    patience=patience,
                    loss=loss,
                    rng=Random(rng.getrandbits(64)),
                    now_ns=world.now_ns,
                    endpoint=world.dial,
                    identity=world.identity,
                ),
                1 + index % outstanding,
            )
            for index in range(clients)
        ]

    @property
    def is_done(self) -> bool:
        """Whether every client has made all its requests, and each has ended."""
        return all(client.made == self.requests and not client.under_way for client in self.clients)

    @property
    def calls(self) -> list[Calls]:
        """Of each client since the last `forget`: when it asked and was answered."""
        return [*(client.calls for client in self.clients), *self.guests]

    def run(self) -> None:
        """Set the clients going."""
        self.is_resting = False
        for client in self.clients:
            client.go_on()

    def rest(self) -> "Deferred[None]":
        """Let the clients send nothing new. Fires when every request has ended."""
        self.is_resting = True
        return DeferredList([client.when_idle() for client in self.clients]).addCallback(lambda _: None)

    async def audit(self) -> list[AnyOperation]:
        """Read everything, while the clients rest, and return these operations. They are recorded like all else.

        A request whose outcome is unknown may still take effect, much later. Before the audit, each client that has one
        makes a further request in the same session: it acknowledges all that came before, so that the session table
        refuses a late copy. What the audit finds is therefore final.

        Raises:
            LoadError: something could not be read.
        """
        assert self.is_resting
        readings = self.users.readings(self.habits.accounts)
        for client in self.clients:
            if client.in_doubt:
                await client.ask_until_answered(readings[0])
                client.in_doubt = False
        found: list[AnyOperation] = []
        for index, op in enumerate(readings):
            request = await self.clients[index % len(self.clients)].ask_until_answered(op)
            operation = self.history.find(request.client, request.seq)
            assert operation is not None
            found.append(operation)
        return found

    def join(self, path: Path, reads: int) -> None:
        """Take in the history of clients on other machines. `reads`: how many of their requests took no slot."""
        history = read_history([path], APPLICATIONS[self.world.config.shared.application].rules())
        for one in history.operations:  # nobody knows exactly how late it was there
            one.call -= self.world.uncertainty_ns
            one.end = None if one.end is None else one.end + self.world.uncertainty_ns
        append(self.history, history.operations)
        self.guests = calls_of_history(path.read_bytes().splitlines())
        self.answered += history.count("ok")
        self.refused += history.count("fail")
        self.unknown += history.count("unknown") + history.count("open")
        self.reads += reads

    def take(self) -> AnyHistory:
        """Hand over the history, and begin a new one. Only at rest: nothing may be under way."""
        assert self.is_resting
        taken, self.history = self.history, History()
        return taken

    def forget(self) -> None:
        """Forget who waited when; only at rest, too."""
        assert self.is_resting
        for client in self.clients:
            client.calls = Calls(client.name)

    def longest_wait_ms(self, from_ns: int) -> float:
        """The longest time in which a client waited for an answer, of waits that ended after `from_ns`. What it had
        waited before does not count."""
        now_ns = self.world.now_ns()
        waits = [call.longest_wait(from_ns, now_ns) for call in self.calls]
        return max((wait.end_ns - max(wait.start_ns, from_ns) for wait in waits if wait is not None), default=0) / MS

    def answers(self) -> list[int]:
        """Number of answers of each client."""
        return [len(client.rtts_ns) for client in self.clients]

    def all_served_since(self, before: Sequence[int]) -> bool:
        """Whether every client got an answer to a request that it made after `before` (of `answers`) was taken, or has
        nothing more to ask."""
        pairs = zip(self.clients, before, strict=True)
        return all(client.is_done or len(client.rtts_ns) > answers + client.outstanding for client, answers in pairs)

    def statistics(self) -> list[dict[str, Any]]:
        """Round-trip times in milliseconds, a row for each client, and one for all together."""
        found = [(client.name, client.rtts_ns, client.longest_ns) for client in self.clients if client.made]
        for guest in self.guests:
            wait = guest.longest_wait(0, self.world.now_ns())
            found.append(
                (guest.client, array("q", (rtt_ns for _, rtt_ns in guest.answers)), wait.length_ns if wait else 0)
            )
        everything = [rtt_ns for _, rtts_ns, _ in found for rtt_ns in rtts_ns]
        longest_ns = max((longest_ns for _, _, longest_ns in found), default=0)
        return [_statistics(*one) for one in [*found, ("together", everything, longest_ns)]]

    def reconnects(self) -> dict[str, int]:
        """Why clients left a node, and how often."""
        sums = {cause: sum(client.pool.reconnects[cause] for client in self.clients) for cause in CAUSES}
        return {cause: count for cause, count in sums.items() if count}

    async def close(self) -> None:
        """End everything."""
        self.is_resting = True
        for client in self.clients:
            client.cancel()
        for client in self.clients:
            await client.pool.close()


class _Client:
    def __init__(self, load: Load, process: int, pool: Pool, outstanding: int) -> None:
        self.pool = pool
        self.pools: Sequence[Pool] = (pool,)
        self.gap = GapMeter()
        self.outstanding = outstanding
        self.name = str(process + 1)
        self.calls = Calls(self.name)
        self.rtts_ns = array("q")
        """Of all answers; audits do not count."""
        self.longest_ns = 0
        self.made = 0
        self.under_way = 0
        self.in_doubt = False
        self._load = load
        self._process = process
        self._session = pool.session()
        self._thinking: set[DelayedCall] = set()
        self._idle: list[Deferred[None]] = []

    @property
    def is_done(self) -> bool:
        return self.made == self._load.requests and not self.under_way

    def go_on(self) -> None:
        for _ in range(self.outstanding - self.under_way - len(self._thinking)):
            self._ask()

    def cancel(self) -> None:
        for call in self._thinking:
            call.cancel()
        self._thinking.clear()

    def when_idle(self) -> "Deferred[None]":
        self.cancel()
        done: Deferred[None] = Deferred()
        self._idle.append(done)
        self._check_idle()
        return done

    async def ask_until_answered(self, op: Any) -> Request:
        for _ in range(AUDIT_ATTEMPTS):
            done: Deferred[Request] = Deferred()
            self._submit(op, done)
            request = await done
            if request.outcome == OK:
                return request
        raise LoadError(f"{op} could not be read: {request.text or request.reason}")

    def _ask(self) -> None:
        load = self._load
        if self.made != load.requests:
            self.made += 1
            self._submit(load.users.draw(load.rng.random, load.habits, self._process))

    def _submit(self, op: Any, done: "Deferred[Request] | None" = None) -> None:
        self.under_way += 1

        def on_done(request: Request) -> None:
            self._on_done(request, is_audit=done is not None)
            if done is not None:
                done.callback(request)

        request = self._session.submit(op, on_done)
        self.gap.begin(request.started_ns)
        self.calls.invoked((request.client, request.seq), request.started_ns)
        self._load.history.invoke(self._process, request.client, request.seq, op, request.started_ns)

    def _on_done(self, request: Request, *, is_audit: bool) -> None:
        load = self._load
        self.under_way -= 1
        waited_ns = self._record(request)
        if request.outcome == OK:
            self.gap.answered(request.finished_ns)
            if not self.under_way:
                self.gap.end()
            load.answered += 1
            load.reads += request.command is None
            if type(request.op) in load.read_types:
                load.rereads += max(0, request.attempts - 1)
            if not is_audit:
                self.rtts_ns.append(request.finished_ns - request.started_ns)
                self.longest_ns = max(self.longest_ns, waited_ns)
        else:
            self.gap.failed(request.finished_ns)
            if request.outcome == REFUSED:
                load.refused += 1
            else:
                load.unknown += 1
                self.in_doubt = True
            if self._session.is_expired and request.client == self._session.client:
                self._session = self.pool.renew(self._session)  # late copies of the old one are refused as expired
        for watcher in load.watchers:
            watcher(self, request)
        if load.is_resting:
            self._check_idle()
        elif load.think_s:
            self._think()
        else:
            self.go_on()

    def _record(self, request: Request) -> int:
        """Returns how long the client had waited for any answer."""
        history, now_ns = self._load.history, request.finished_ns
        key = (self._process, request.client, request.seq)
        is_answer = request.outcome == OK
        if is_answer:
            history.ok(*key, request.result, now_ns)
        elif request.outcome == REFUSED:
            history.fail(*key, request.reason, now_ns)
        else:
            history.unknown(*key, request.reason, now_ns)
        steps = self.pool.steps_since(request.started_ns)
        return self.calls.ended(key[1:], now_ns, is_answer=is_answer, sent_ns=request.sent_ns, steps=steps)

    def _think(self) -> None:
        load = self._load

        def go_on() -> None:
            self._thinking.discard(call)
            self._ask()

        call = load.world.clock.callLater(load.rng.expovariate(1 / load.think_s), go_on)
        self._thinking.add(call)

    def _check_idle(self) -> None:
        if not self.under_way:
            idle, self._idle = self._idle, []
            for done in idle:
                done.callback(None)


def _statistics(name: str, rtts_ns: Sequence[int], longest_ns: int) -> dict[str, Any]:
    summary = summarize(rtts_ns)
    return {
        "client": name,
        "count": summary.count,
        "mean": summary.mean / MS,
        "min": summary.minimum / MS,
        "max": summary.maximum / MS,
        "median": summary.median / MS,
        "stdev": summary.deviation / MS,
        "p99": summary.percentile_99 / MS,
        "gap_ms": longest_ns / MS,
    }
