"""What an operator may order a running node to do: POST /admin/…"""

import random
import re
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any, Final, Literal, NoReturn, cast

import msgspec
from msgspec import Meta
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import MemberStatus
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import NEWEST, USERS
from paxos_twisted.common.limits import (
    CALLER_BEHIND_MS,
    DATES_MAX,
    NODE_ID_MAX,
    NODES_MAX,
    RIGHT_CHARACTERS_MAX,
    RIGHTS_MAX,
    WRONG_CLOCK_MS,
)
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.config.config import Config
from paxos_twisted.observability.event_log import Happenings
from paxos_twisted.observability.trace_types import Story
from paxos_twisted.protocol.client import NoLeader
from paxos_twisted.protocol.client import Reply as ClientReply
from paxos_twisted.protocol.command import Seat, UserChange
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.security.identity import USERS as USER_NAMES
from paxos_twisted.server.assemble import Parts
from paxos_twisted.server.peers.faults import FaultLayer, format_rule, read_request
from paxos_twisted.server.reconfiguration import Epochs, hold_clients
from paxos_twisted.server.web.audit import Audit
from paxos_twisted.server.web.authorization import RIGHTS, Guard
from paxos_twisted.server.web.http import Action, Refusal, Reply, Undecided
from paxos_twisted.server.web.stream import Stream
from paxos_twisted.server.web.trace_stream import Watch
from paxos_twisted.statemachine.replicated_state import Picture
from paxos_twisted.statemachine.users import Outcome, Users
from paxos_twisted.storage.archive import GONE, Passage, seal_passage
from paxos_twisted.storage.backup import Head, stream
from paxos_twisted.transport.interfaces import Clock

log = Logger()

DECIDED_S: Final = 1.5
"""A change that is not decided by then may be lost: whoever has ordered it is told so before he stops to listen."""

NOT_DONE: Final = {
    "unknown": "there is no user {name}",
    "operator": "the operator may do everything, whatever others say",
    "full": "there are as many users as there may be",
}
"""Why a change was not made."""


class Orders:
    """The admin actions of a node.

    Args:
        parts: the node's parts, or None while it is not running.
        learned: see `Guard`.
        epochs: knows of learners, and when the members change.
    """

    def __init__(
        self,
        config: Config,
        clock: Clock,
        inputs: Inputs,
        parts: Callable[[], Parts | None],
        happenings: Happenings,
        audit: Audit,
        learned: Callable[[], Users] = Users,
        epochs: Epochs | None = None,
    ) -> None:
        self._config = config
        self._clock = clock
        self._inputs = inputs
        self._parts = parts
        self._happenings = happenings
        self._epochs = epochs
        self._watch: Watch | None = None
        self.guard = Guard(parts, audit, learned)

    def actions(self) -> dict[str, Action]:
        """By the name in the path."""
        return {name: getattr(self, name) for name in RIGHTS}

    def snapshot(self, order: dict[str, Any]) -> dict[str, Any]:
        """Take a snapshot now. It is durable when /status shows a slot at or above the one answered here."""
        driver = self._running(order).driver
        self._inputs.call(driver.snapshots.take_soon)
        return {"slot": driver.state.applied}

    def backup(self, order: dict[str, Any]) -> "Deferred[Reply]":
        """The state of the cluster, as a stream (see `paxos_twisted.storage.backup`). It has everything that was
        answered before (with EPaxos: a second before), unless {"stale": true} is content with what this node has, also
        without a majority. With {"whole": true} another node can go on with it. For {"learner": an id} the log behind
        it is kept.

        Raises:
            Refusal: this node cannot tell whether it has everything.
        """
        is_stale, is_whole = order.pop("stale", False) is True, order.pop("whole", False) is True
        learner = _learner_of(order)
        driver = self._running(order, is_stale=is_stale).driver
        done: Deferred[Reply] = Deferred()

        def take(_: object = None) -> None:
            if is_whole:
                driver.photograph(lambda picture: done.callback(self._stream(driver, picture)))
            else:
                done.callback(self._stream(driver, driver.state.photograph(), learner))

        if not driver.participation.standing.founders and driver.state.applied == NO_SLOT:
            raise Refusal(f"node {driver.node} is no member yet, so it has nothing to give")
        if not (is_stale or driver.is_ordered) and driver.lack:
            raise Refusal(f"{driver.lack}; so this node cannot tell whether it has everything")
        if is_stale or not driver.is_ordered:  # without a leader, a node knows only that it is not far behind
            self._inputs.call(take)
        else:
            moment = _Moment()
            moment.done.addCallbacks(take, done.errback)
            self._inputs.on_reads(moment)
        return done

    def _stream(self, driver: Driver, picture: Picture, learner: NodeId = NO_NODE) -> Reply:
        shared, state = self._config.shared, driver.state
        head = Head(
            state.application.format,
            __version__,
            shared.cluster,
            shared.engine,
            shared.application,
            state.applied,
            time.time_ns() // 1_000_000,
            state.epoch,
            driver.tail.log,
            shared.session_expiry,
            shared.state_mib,
        )
        pieces = stream(head, picture)
        if learner != NO_NODE:
            pieces = driver.tail.learners.give_state(learner, picture.slot, pieces)
        return Reply(200, "application/octet-stream", Stream(self._clock, pieces))

    def archive(self, order: dict[str, Any]) -> Reply:
        """What was applied behind a slot: {"log": as the backup says, "slot": …}. See `paxos_twisted.storage.archive`.
        For {"learner": an id} the rest is kept.

        Raises:
            Refusal: this node does not have it any more (410), or is not ready.
            ValueError: the order is not complete.
        """
        log_name, slot = order.pop("log", None), order.pop("slot", None)
        if not isinstance(log_name, str) or type(slot) is not int:
            raise ValueError("this order takes log and slot")
        order.pop("wait", None)  # Ignored, but still part of the 0.2.0 request format.
        learner = _learner_of(order)
        driver = self._running(order).driver
        behind = driver.tail.behind(log_name, Slot(slot), learner)
        if driver.lack and driver.state.seal is None and (behind is None or behind.is_all):  # others may have more
            raise Refusal(f"node {driver.node} is not ready: {driver.lack}")
        if behind is None:
            raise Refusal(f"node {driver.node} does not know any more what came behind slot {slot}", GONE)
        passage = Passage(log_name, Slot(slot), time.monotonic_ns() // 1_000_000, *behind)
        return Reply(200, "application/octet-stream", seal_passage(passage))

    def prepare(self, order: dict[str, Any]) -> dict[str, Any]:
        """Get ready for `members`, so that clients wait as little as possible: {"epoch", "members"} as there. It holds
        for some seconds. It is to be repeated until all answer {"is_ready": true}.

        Raises:
            Refusal: this member is in another epoch.
            ValueError: the order is not complete.
        """
        epoch, seats = order.pop("epoch", None), _seats_of(order.pop("members", None))
        if type(epoch) is not int:
            raise ValueError("this order takes epoch and members")
        parts = self._running(order)
        if parts.driver.participation.standing.founders and epoch != parts.driver.state.epoch:
            raise Refusal(f"node {parts.driver.node} is in epoch {parts.driver.state.epoch}")
        return {"is_ready": self._epochs is None or self._epochs.prepare(parts, seats)}

    def members(self, order: dict[str, Any]) -> dict[str, Any]:
        """Let the cluster go on with other members: {"epoch": the one that ends, "members": [as in /status], "format":
        theirs}.

        Raises:
            Refusal: this node does not lead, or the members have changed meanwhile.
            ValueError: the order is not complete.
        """
        epoch = order.pop("epoch", None)
        seats = _seats_of(order.pop("members", None))
        format_no = order.pop("format", None)
        parts = self._running(order)
        driver = parts.driver
        if type(format_no) is not int or not driver.state.application.format <= format_no <= NEWEST:
            raise Refusal(f"node {driver.node} cannot go on in format {format_no}")
        if epoch != driver.state.epoch:
            raise Refusal(
                f"the members have changed meanwhile (epoch {driver.state.epoch}): look at them and ask again"
            )
        if not driver.engine.takes_commands:
            raise Refusal(f"node {driver.node} takes no commands{_whoever(driver.leader)}")
        for seat in seats:
            if driver.state.users.called(f"node-{seat.node}") and seat.node not in driver.addresses:
                raise ValueError(f"node {seat.node} was logged out, and its old key would fit again; take another id")
        hold = partial(hold_clients, parts, self._inputs)  # behind the seal they would be void
        self._inputs.call(driver.seal, seats, format_no, hold)
        return {"epoch": epoch + 1}

    def handover(self, order: dict[str, Any]) -> dict[str, Any]:
        """Give up leadership, so that another node takes it.

        Raises:
            Refusal: this node does not lead.
        """
        driver = self._running(order).driver
        if driver.leader != driver.node:
            raise Refusal(f"node {driver.node} does not lead" + _whoever(driver.leader))
        self._inputs.call(self._resign)
        log.info("leadership was given up, as ordered")
        return {"resigned": driver.node}

    def fault(self, order: dict[str, Any]) -> dict[str, Any]:
        """Put the message-fault layer in, or take it out (no rules).

        Raises:
            FaultError: the rules make no sense.
        """
        parts = self._running({})
        if not parts.driver.participation.standing.founders:
            raise Refusal(f"node {parts.driver.node} is no member yet, so it does not know who may order that")
        links = parts.links
        kinds = [kind.__name__ for kind in links.kinds]
        seed, rules = read_request(order, links.local.members, kinds)
        links.set_faults(FaultLayer(rules, random.Random(seed), links.now_ms()) if rules else None)
        texts = [format_rule(rule) for rule in rules]
        log.warn("message faults, as ordered: {rules} (seed {seed})", rules="; ".join(texts) or "none", seed=seed)
        return {"rules": texts, "seed": seed}

    def watch(self, order: dict[str, Any]) -> Story:
        """Tell what this node says, decides and goes through: what is new since the answer before, of which `watch` and
        `told` come back. `paxosctl watch` asks for it again and again."""
        watch, after = order.get("watch", ""), order.get("told", 0)
        if not isinstance(watch, str) or type(after) is not int or after < 0:
            raise ValueError("this order takes watch and told, as the answer before had them")
        parts = self._running({})
        if self._watch is not None and self._watch.parts is not parts:  # the members have changed
            self._watch.stop()
        if self._watch is None or self._watch.is_over:
            self._watch = Watch(parts, self._happenings, self._clock)
        return self._watch.take(watch, after)

    def audit(self, order: dict[str, Any]) -> dict[str, Any]:
        """Who has given which order to this node."""
        self._running(order)
        return {"orders": [*self.guard.audit.done, *self.guard.audit.refused]}

    def users(self, order: dict[str, Any]) -> "dict[str, Any] | Deferred[dict[str, Any]]":
        """Who may do what; or {"kind", "name", "rights"}: change that, see `UserChange`.

        Raises:
            Refusal: this node takes no commands, or the cluster does not know users.
            ValueError: the change makes no sense.
        """
        parts = self._running({})
        change = _change_of(order, parts.date, parts.links.local.members) if order else None
        driver = parts.driver
        if not driver.takes_commands:
            raise Refusal(f"node {driver.node} takes no commands{_whoever(driver.leader)}")
        users = driver.state.users
        if change is None:
            return {
                "users": [
                    {
                        "name": user.name,
                        "rights": user.rights,
                        "bytes": driver.state.owners.used[number],
                        "bytes_max": driver.state.owners.room_of(number),
                    }
                    for number, user in users.table.items()
                    if number and user.rights is not None
                ]
            }
        if driver.state.application.format < USERS:
            raise Refusal("this cluster does not know users yet; type: paxosctl members upgrade")
        done: Deferred[Outcome] = Deferred()
        self._inputs.call(driver.change_users, change, done.callback)

        def give_up(*_: object) -> NoReturn:
            users.waiting.pop(change.word, None)
            raise Undecided(f"node {driver.node} cannot tell whether this was decided; ask again", 503)

        def tell(outcome: Outcome) -> dict[str, Any]:
            if outcome != "done":
                raise ValueError(NOT_DONE[outcome].format(name=change.name))
            return {"done": change.name}

        return done.addTimeout(DECIDED_S, cast(Any, self._clock), give_up).addCallback(tell)

    def _resign(self) -> None:
        driver = self._inputs.driver
        driver.engine.resign("asked")
        driver.shell.flush_soon()

    def _running(self, order: dict[str, Any], *, is_stale: bool = False) -> Parts:
        if order:
            raise ValueError(f"this order takes no {', '.join(map(repr, sorted(order)))}")
        parts = self._parts()
        if parts is None or self._inputs.is_stopped:
            raise Refusal("the node is not running")
        if parts.clients.rival and not is_stale:
            raise Refusal(parts.clients.why_draining)
        return parts


def _learner_of(order: dict[str, Any]) -> NodeId:
    learner = order.pop("learner", NO_NODE)
    if type(learner) is not int or not (learner == NO_NODE or 1 <= learner <= NODE_ID_MAX):
        raise ValueError("a learner is named by its id")
    return NodeId(learner)


def _seats_of(said: object) -> tuple[Seat, ...]:
    """Once they are decided, every node must be able to start with them."""
    try:
        members = msgspec.convert(said, list[MemberStatus])
        for one in members:
            parse_address(one.address)
            parse_address(one.http or one.address)
    except ValueError as error:
        raise ValueError(f"members: {error}") from error
    if not 1 <= len({one.node for one in members if 1 <= one.node <= NODE_ID_MAX}) == len(members) <= NODES_MAX:
        raise ValueError(f"members: 1 to {NODES_MAX} nodes are needed, with different ids from 1 to {NODE_ID_MAX}")
    return tuple(Seat(NodeId(one.node), one.address, one.http, one.identity) for one in members)


class _Wish(msgspec.Struct, forbid_unknown_fields=True):
    """What an operator says of a `UserChange`."""

    kind: Literal["set", "remove", "log-out", "password", "token", "limit"]
    name: str
    rights: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=RIGHT_CHARACTERS_MAX)], ...], Meta(max_length=RIGHTS_MAX)
    ] = ()
    key: Annotated[str, Meta(pattern="^([0-9a-f]{64})?$")] = ""
    ends_ms: Annotated[int, Meta(ge=0, lt=1 << 53)] = 0
    bytes_max: Annotated[int, Meta(ge=0, lt=1 << 53)] = 0
    issued_ms: Annotated[tuple[Annotated[int, Meta(ge=0, lt=1 << 53)], ...], Meta(max_length=DATES_MAX)] = ()
    caller_ms: Annotated[int, Meta(ge=0)] = 0
    """The date at whoever orders it; 0: not told."""


def _change_of(order: dict[str, Any], date: AgreedTime, members: Sequence[NodeId]) -> UserChange:
    try:
        wish = msgspec.convert(order, _Wish)
    except msgspec.ValidationError as error:
        raise ValueError(f"users: {error}") from error
    if wish.kind == "log-out" and (node := re.fullmatch("node-([1-9][0-9]{0,2})", wish.name)):
        if int(node[1]) in members:
            raise ValueError(f"node {node[1]} is a member; first type: paxosctl members replace {node[1]} NEW")
    elif not USER_NAMES.fullmatch(wish.name):
        raise ValueError(f"a user cannot be called {wish.name!r}; use small letters and digits")
    if not date.is_known:
        raise Refusal("the node has just started, and does not know yet what date it is")
    now_ms = time.time_ns() // 1_000_000
    if abs(now_ms - date()) > WRONG_CLOCK_MS:
        now_ms = date()
    fields = msgspec.structs.asdict(wish)
    # Certificates are dated by the caller's clock. A date far ahead of it would take back all that he makes later.
    if 0 < (caller_ms := fields.pop("caller_ms")) < now_ms - CALLER_BEHIND_MS:
        if wish.kind == "log-out":
            ahead_s = (now_ms - caller_ms) // 1000
            raise ValueError(f"the clocks of the nodes are {ahead_s} s ahead of yours; correct the wrong ones first")
        now_ms = caller_ms
    return UserChange(secrets.token_hex(8), now_ms, **fields)


class _Moment:
    """Reads nothing, but knows when the state has everything that was answered before. [replica.reads.Asked]"""

    reads = ()
    price = age_ms = 0

    def __init__(self) -> None:
        self.done: Deferred[None] = Deferred()

    def answer(self, results: Sequence[Any]) -> None:
        """The state is there now."""
        self.done.callback(None)

    def turn_away(self, direction: Callable[[int, int], ClientReply]) -> None:
        """Nobody can tell now."""
        why = direction(0, 0)
        text = why.text if isinstance(why, NoLeader) else "another node leads"
        self.done.errback(Refusal(f"{text}; so this node cannot tell whether it has everything"))


def _whoever(leader: int) -> str:
    return f"; node {leader} does" if leader > 0 else ", and knows nobody who does"
