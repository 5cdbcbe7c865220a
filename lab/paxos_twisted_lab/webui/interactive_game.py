"""An interactive simulated cluster in which virtual time advances only after the player's actions.

With manual delivery, Prepare, Promise, Accept and Learn messages are held until the player delivers or drops them.
"""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.types import NodeId, ReconnectCause, Role
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatRequest, Learn, Prepare, Promise
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.observability.recording.page import RecordedMessage, Recording
from paxos_twisted.protocol.command import Command
from paxos_twisted_client.core.discovery_log import ReconnectEvent
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosAdapter, MultiPaxosInvariants
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.mutation import Mutant, apply_mutant
from paxos_twisted_lab.simulator.setup.applications import Workload, WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.network import Link
from paxos_twisted_lab.webui.field_errors import FieldError, suggest
from paxos_twisted_lab.webui.manual_election import ManualElection

EVENTS_MAX: Final = 30_000
"""The event limit of a game, enough for a few hundred actions. It bounds the recording sent after each action."""

HELD_MESSAGE_TYPES: Final = (Prepare, Promise, Accept, Learn)

IDLE_MS: Final = 100
"""The virtual time before the first action, and the minimum duration of a "wait" action."""

NEVER_MS: Final = 10**7

STEP_MS: Final = 12
"""Enough time for a message to be delivered, persisted and replied to."""

MESSAGE_WAIT_MS: Final = 500
"""With manual delivery, the maximum wait for a new message. It is long enough for an election to start."""

REPLY_WAIT_MS: Final = 1500
"""With automatic delivery, the maximum time to run while waiting for replies."""

RECOVERY_REPLIES: Final = 5
"""The number of replies after which a background client counts as served again."""

ACCOUNT: Final = 1

PROCESS_ACTIONS: Final[Mapping[str, Callable[[SimCluster, NodeId], object]]] = {
    "kill": SimCluster.kill,
    "restart": SimCluster.restart,
    "pause": SimCluster.pause,
    "resume": SimCluster.resume,
}
"""The cluster method for each action on a node's process."""

NODE_VERBS: Final = ("request", "prepare", "partition", "heal", "wipe", *PROCESS_ACTIONS)
"""The actions that name a node."""

NODE_ROLES: Final = ("leader", "first", "follower", "running", "paused", "down", "any")
"""The words with which an action can name a node instead of its ID."""

REQUEST_GROUPS: Final = ("all", "independent", "interfering")
"""The words with which a request can name several nodes."""


class GameConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The initial cluster of a game or lesson."""

    engine: str = "multipaxos"
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 3
    clients: Annotated[int, Meta(ge=0, le=8)] = 0
    """The number of background clients that send deposits continuously."""
    manual_delivery: bool = False
    """Whether the player delivers the Paxos messages."""
    manual_elections: bool = False
    """Whether the player starts phase 1. The nodes then send no heartbeats, and suspect nobody."""
    broken_links: list[tuple[int, int]] = []
    """The pairs of nodes that cannot reach each other."""
    client_failover: bool = True
    """Whether a client may retry on other nodes. If not, it can reach only the node that it first contacted."""
    settings: dict[str, Any] = {}
    """Engine settings that override the defaults."""

    def __post_init__(self) -> None:
        if self.engine not in ADAPTERS:
            raise FieldError(f"unknown engine {self.engine!r}; {suggest(self.engine, ADAPTERS)}", "engine")
        types = {field.name: field.type for field in msgspec.structs.fields(ADAPTERS[self.engine].settings)}
        for name, value in self.settings.items():
            if name not in types:
                raise FieldError(f"{self.engine} has no setting {name!r}; {suggest(name, types)}", "settings", name)
            try:
                msgspec.convert(value, types[name])
            except msgspec.ValidationError as error:
                raise FieldError(f"{name}: {error}", "settings", name) from None
        if self.manual_delivery and self.engine != MultiPaxosAdapter.name:
            raise FieldError(f"manual_delivery requires the {MultiPaxosAdapter.name} engine", "manual_delivery")
        if self.manual_elections and not self.manual_delivery:
            raise FieldError("manual_elections requires manual_delivery", "manual_elections")
        for index, (a, b) in enumerate(self.broken_links):
            if a == b or not (1 <= a <= self.nodes and 1 <= b <= self.nodes):
                raise FieldError(f"broken_links: there is no link between nodes {a} and {b}", "broken_links", index)

    def check_action(self, action: str) -> None:
        """Raise `ValueError` unless `Game.perform` could accept `action` in some state of this cluster."""
        verb, _, target = action.partition(" ")
        nodes = [*NODE_ROLES, *map(str, range(1, self.nodes + 1))]
        _require_choice("action", verb, [*NODE_VERBS, "deliver", "drop", "wait", "admit"])
        if verb == "prepare" and not self.manual_elections:
            raise ValueError("prepare requires manual_elections")
        if verb in NODE_VERBS:
            _require_choice("node", target, [*nodes, *REQUEST_GROUPS] if verb == "request" else nodes)
        elif verb in ("deliver", "drop"):
            if not self.manual_delivery:
                raise ValueError(f"{verb} requires manual_delivery")
            name, _, route = target.partition(" ")
            if not name.isdecimal():
                _require_choice("message", name, ["any", *(kind.__name__ for kind in HELD_MESSAGE_TYPES)])
            for node in route.partition(">")[::2] if route else ():
                _require_choice("node", node, nodes)
        elif target:
            raise ValueError(f"{verb} takes no argument")


def _require_choice(what: str, word: str, choices: list[str]) -> None:
    if word not in choices:
        problem = f"unknown {what} {word!r}" if word else f"missing {what}"
        raise ValueError(f"{problem}; {suggest(word, choices)}")


class HeldMessage(NamedTuple):
    """A message that awaits manual delivery."""

    link: Link
    payload: bytes
    message: RecordedMessage


class Game:
    """An interactive simulation, optionally with one safety rule disabled by `mutant`."""

    def __init__(self, title: str, config: GameConfig, mutant: Mutant | None = None) -> None:
        self.config = config
        self.held: dict[int, HeldMessage] = {}
        """The held messages by ID, oldest first."""
        self.violation = ""
        """The description of the violation that ended the game, or ""."""
        self.disputed_slot: int | None = None
        """The slot with two values, if that is the violation."""
        self._has_crashed = False
        self._held_count = 0
        self._partitioned: set[NodeId] = set()
        self._pending_clients: list[SimClient] = []
        self._accounts: dict[int, int] = {}
        """The account of each of the player's clients, by client index."""
        self._mutant = mutant
        with self._apply_mutant():
            self.cluster = self._start_cluster(title)
            assert self.cluster.env.recorder is not None
            self._recorder = self.cluster.env.recorder
            self.cluster.run_until(self.cluster.is_serving, 10_000, "the cluster is serving")
            clients = self._add_clients(config.clients, requests=10**6)
            if not self.cluster.adapter.has_leader:  # Give each client its own command leader.
                for client, node in zip(clients, self.cluster.ids, strict=False):
                    client.prefer_node(node)
            self.cluster.run(IDLE_MS)
        for a, b in config.broken_links:
            self.cluster.network.cut(NodeId(a), NodeId(b))
            self.cluster.network.cut(NodeId(b), NodeId(a))
        if config.manual_delivery:
            self.cluster.network.intercept = self._intercept
        if config.manual_elections:
            self._disable_elections()
        self._start_ms = self.cluster.scheduler.now_ms - IDLE_MS
        self._initial_leader = self.cluster.leader()

    def _start_cluster(self, title: str) -> SimCluster:
        settings = ADAPTERS[self.config.engine].settings
        if self.config.manual_delivery:  # Disable retransmission, pipelining and thrifty mode.
            settings = msgspec.structs.replace(settings, phase1_ms=NEVER_MS, phase2_ms=NEVER_MS, alpha=1, thrifty=False)
        if self.config.manual_elections:
            settings = msgspec.structs.replace(settings, delay_ms=NEVER_MS)
        workload = Workload("bank")
        workload.generate = lambda rand, profile, client: BankOp(
            DEPOSIT, self._accounts.get(client, ACCOUNT), 10 * (client + 1)
        )
        cluster = SimCluster(
            "game",
            ClusterSpec(
                nodes=self.config.nodes,
                engine=self.config.engine,
                application=workload,
                settings=msgspec.structs.replace(settings, **self.config.settings),
                latency_ms=(3, 5),
            ),
            Trace(0, recording=RecordingOptions(title, include_heartbeats=False)),
        )
        cluster.invariants.is_lenient = True
        cluster.start()
        return cluster

    def _disable_elections(self) -> None:
        for host in self.cluster.nodes.values():
            if isinstance(host.engine, MultiPaxos) and not isinstance(host.engine.election, ManualElection):
                host.engine.election = ManualElection(host.engine)
        # A heartbeat would tell a proposer of its rival's round before the player delivers anything.
        self.cluster.network.filter = lambda src, dst, message: None if isinstance(message, HeartbeatRequest) else 0

    def _get_manual_election(self, node: NodeId) -> ManualElection | None:
        """Return the policy of a node whose phase 1 the player can start now."""
        engine = self.cluster.nodes[node].engine
        if isinstance(engine, MultiPaxos) and isinstance(engine.election, ManualElection):
            return engine.election if engine.role == Role.FOLLOWER else None
        return None

    def _apply_mutant(self) -> AbstractContextManager[None]:
        return nullcontext() if self._mutant is None else apply_mutant(self._mutant)

    def _add_clients(self, count: int, requests: int = 1) -> list[SimClient]:
        timeout_ms = NEVER_MS if self.config.manual_delivery else 400
        profile = WorkloadProfile(requests=requests, think_ms=20, timeout_ms=timeout_ms, restart_share=0)
        return self.cluster.add_clients(count, profile)

    # Actions

    def perform(self, action: str) -> None:
        """Perform an action, and advance virtual time until it has taken effect.

        The actions are::

            request|prepare|kill|restart|pause|resume|partition|heal|wipe NODE
            deliver|drop MESSAGE
            request all|independent|interfering
            wait
            admit

        NODE is an ID or a role: `leader`, `follower`, `running`, `paused`, `down`, `first` (the initial leader) or
        `any`. MESSAGE is an ID, `any`, a type such as `Accept`, or a type with two NODEs such as `Accept leader>1`.
        The lowest node or the oldest message that matches is selected. `independent` and `interfering` send
        concurrent deposits to the first and the last node, for different accounts or the same one.

        Raises:
            ValueError: The action is invalid, or the game has ended.
        """
        verb, _, target = action.partition(" ")
        if self.violation or self._has_crashed:
            raise ValueError("This game is over. Press Reset to start again.")
        if self.cluster.scheduler.events > EVENTS_MAX:
            raise ValueError("This game has reached its length limit. Press Reset to start again.")
        with self._apply_mutant():
            try:
                self.dispatch(verb, target)
                self._advance(STEP_MS if verb in ("deliver", "drop") else MESSAGE_WAIT_MS)
            except InvariantError as error:
                violation = error.violation
                if violation.invariant == "exactly-once":
                    self.violation = "A deposit was applied twice."
                else:
                    self.violation = violation.summary
                    self.disputed_slot = int(violation.slots[0]) if violation.slots else None
                self._record_event("violation", self.violation)
            except AssertionError as error:  # An engine's internal consistency check failed.
                if self._mutant is None:
                    raise
                self._has_crashed = True
                raise ValueError("A node failed an internal consistency check and stopped.") from error
        self._record_replies()

    def matches(self, action: str, pattern: str) -> bool:
        """Return whether `action`, such as "kill 2", is currently a way to do `pattern`, such as "kill follower"."""
        verb, _, target = action.partition(" ")
        pattern_verb, _, pattern_target = pattern.partition(" ")
        find = self._find_held if verb in ("deliver", "drop") else self._find_nodes
        targets = find(target)
        return action == pattern or (verb == pattern_verb and bool(targets) and targets[0] in find(pattern_target))

    def dispatch(self, verb: str, target: str) -> None:
        """Start an action of `perform` without waiting for its effects."""
        cluster = self.cluster
        network = self.cluster.network
        if verb == "deliver":
            held = self._pop_held(target)
            network.release(held.link, self._recorder.on_release(held.message, held.payload))
        elif verb == "drop":
            held = self._pop_held(target)
            self._recorder.on_release(
                msgspec.structs.replace(held.message, latency_ms=network.latency_ms), held.payload
            )
        elif verb == "request":
            for node, account in self._resolve_requests(target):
                (client,) = self._add_clients(1)
                self._accounts[client.index] = account
                client.prefer_node(node)
                if not self.config.client_failover:
                    cluster.unreachable.update((client.index, other) for other in cluster.ids if other != node)
                if self.config.client_failover:
                    client.on_move = partial(self._record_retry, client)
                client.send_now()
                self._pending_clients.append(client)
                self._record_event(
                    "request",
                    f"{_format_client(client)} sends a deposit of {_get_deposit_amount(client)} to node {node}.",
                )
        elif verb == "prepare":
            if (election := self._get_manual_election(self._resolve_node(target))) is None:
                raise ValueError("Only a follower can start phase 1, and only with manual_elections.")
            election.is_phase1_requested = True
        elif verb == "admit":
            epoch = cluster.membership.epoch
            end_ms = cluster.scheduler.now_ms + REPLY_WAIT_MS
            cluster.operator.set_members(cluster.ids)
            hosts = [host for host in cluster.nodes.values() if host.is_running]
            while any(host.epoch <= epoch for host in hosts) and cluster.scheduler.now_ms < end_ms:
                cluster.run(STEP_MS)
        elif verb in ("partition", "heal"):
            self._set_partitioned(self._resolve_node(target), is_partitioned=verb == "partition")
        elif verb == "wipe":
            self._wipe(self._resolve_node(target))
        elif verb in PROCESS_ACTIONS:
            node = self._resolve_node(target)
            PROCESS_ACTIONS[verb](cluster, node)
            if verb == "restart" and node in cluster.banned:
                self._wait_until_fenced(node)
        elif verb == "wait":
            cluster.run(IDLE_MS)
        else:
            raise ValueError(f"unknown action {verb!r}")
        if self.config.manual_elections:  # A restart or a new epoch creates an engine with the production policy.
            self._disable_elections()
        running = {node for node in cluster.ids if cluster.nodes[node].is_running}
        self.held = {
            message_id: held
            for message_id, held in self.held.items()
            if {held.message.src, held.message.dst} <= running
        }

    def _wipe(self, node: NodeId) -> None:
        events = self._recorder.get_recording().events
        first = len(events)
        self.cluster.lose_disk(node)
        # The simulator stops the node by cutting its power, which is not what the player has asked for.
        events[first].text = f"Node {node} is stopped to wipe its disk."

    def _wait_until_fenced(self, node: NodeId) -> None:
        """Give a node that lost its disk time to reconnect and learn that its peers reject it."""
        cluster = self.cluster
        driver = self.cluster.nodes[node].driver
        end_ms = cluster.scheduler.now_ms + REPLY_WAIT_MS
        while driver is not None and not driver.status.metadata.fence_reason and cluster.scheduler.now_ms < end_ms:
            cluster.run(STEP_MS)

    def _set_partitioned(self, node: NodeId, *, is_partitioned: bool) -> None:
        network = self.cluster.network
        (self._partitioned.add if is_partitioned else self._partitioned.discard)(node)
        for src, dst in network.links:
            if node in (src, dst):
                (network.cut if self._partitioned & {src, dst} else network.heal)(src, dst)
        text = f"Node {node} is partitioned from its peers." if is_partitioned else f"Node {node} is reconnected."
        self._record_event("fault" if is_partitioned else "recovery", text, node)

    def _resolve_requests(self, target: str) -> list[tuple[NodeId, int]]:
        """Return the node and account of each deposit that a request action sends."""
        ids = self.cluster.ids
        groups = {
            "all": [(node, ACCOUNT) for node in ids],
            "independent": [(ids[0], ACCOUNT + 1), (ids[-1], ACCOUNT + 2)],
            "interfering": [(ids[0], ACCOUNT), (ids[-1], ACCOUNT)],
        }
        return groups.get(target) or [(self._resolve_node(target), ACCOUNT)]

    def _resolve_node(self, target: str) -> NodeId:
        if not (nodes := self._find_nodes(target)):
            raise ValueError(f"no node matches {target!r}")
        return nodes[0]

    def _find_nodes(self, target: str) -> list[NodeId]:
        cluster = self.cluster
        leader = cluster.leader()
        up = [node for node in cluster.ids if cluster.nodes[node].is_running]
        running = [node for node in up if not cluster.nodes[node].is_paused]
        candidates: dict[str, list[NodeId]] = {
            "leader": [] if leader is None else [leader],
            "first": [] if self._initial_leader is None else [self._initial_leader],
            "follower": [node for node in running if node != leader],
            "running": running,
            "paused": [node for node in up if node not in running],
            "down": [node for node in cluster.ids if node not in up],
            "any": list(cluster.ids),
            **{str(node): [node] for node in cluster.ids},
        }
        return candidates.get(target, [])

    # Manual delivery

    def _intercept(self, link: Link, message: Any, payload: bytes) -> bool:
        if link.cut is not None or not isinstance(message, HELD_MESSAGE_TYPES):  # A cut link loses the message anyway.
            return False
        self._held_count += 1
        self.held[self._held_count] = HeldMessage(link, payload, self._recorder.pop_message())
        return True

    def _pop_held(self, target: str) -> HeldMessage:
        if not (message_ids := self._find_held(target)):
            raise ValueError(f"no pending message matches {target!r}")
        return self.held.pop(message_ids[0])

    def _find_held(self, target: str) -> list[int]:
        name, _, route = target.partition(" ")
        src, _, dst = (route or "any>any").partition(">")
        senders = self._find_nodes(src)
        receivers = self._find_nodes(dst)
        return [
            message_id
            for message_id, (_, _, message) in self.held.items()
            if name in ("any", str(message_id), message.kind) and message.src in senders and message.dst in receivers
        ]

    # Virtual time

    def _advance(self, message_wait_ms: int) -> None:
        cluster = self.cluster
        held_before = self._held_count
        end_ms = cluster.scheduler.now_ms + (message_wait_ms if self.config.manual_delivery else REPLY_WAIT_MS)
        waiting = [client for client in cluster.clients if not client.is_done]
        reply_targets = {
            client: 1 if client in self._pending_clients else client.reply_count + RECOVERY_REPLIES
            for client in waiting
        }
        cluster.run(STEP_MS)
        while cluster.scheduler.now_ms < end_ms and self._held_count == held_before:
            is_served = all(client.reply_count >= count for client, count in reply_targets.items())
            if not self.config.manual_delivery and is_served and self._is_stable():
                break
            cluster.run(STEP_MS)

    def _is_stable(self) -> bool:
        """Return whether the connected nodes are caught up and agree on a leader, or are too few for a quorum."""
        hosts = [self.cluster.nodes[node] for node in self.cluster.get_live_nodes() if node not in self._partitioned]
        engines = {host.node: host.engine for host in hosts if host.engine is not None and not host.is_paused}
        engines = {node: engine for node, engine in engines.items() if getattr(engine, "role", "") != "diverged"}
        if len(engines) <= self.config.nodes // 2:
            return True
        decided_slots = [engine.adu for engine in engines.values()]
        if max(decided_slots) - min(decided_slots) > self.config.clients:  # A node is still catching up.
            return False
        if not self.cluster.adapter.has_leader:
            return all(engine.leader == node for node, engine in engines.items())
        leaders = {engine.leader for engine in engines.values()}
        return len(leaders) == 1 and leaders <= engines.keys()

    def _record_event(self, kind: str, text: str, node: int = 0, time_ms: int | None = None) -> None:
        self._recorder.add_event(self.cluster.scheduler.now_ms if time_ms is None else time_ms, node, kind, text)

    def _record_retry(self, client: SimClient, move: ReconnectEvent) -> None:
        """Record a client's first retry. The diagrams do not show the messages of clients."""
        if client.pending and move.cause != ReconnectCause.REDIRECT:
            client.on_move = lambda move: None
            self._record_event("request", f"{_format_client(client)} has no reply, and retries at another node.")

    def _record_replies(self) -> None:
        for client in [client for client in self._pending_clients if client.is_done]:
            self._pending_clients.remove(client)
            operation = self.cluster.history.find(client.client, 1)
            assert operation is not None and operation.end is not None
            outcome = "times out. The outcome of its deposit is unknown."
            if operation.result is not None:
                outcome = f"receives a reply: the balance is {operation.result.balance}."
            self._record_event("reply", f"{_format_client(client)} {outcome}", time_ms=operation.end // 1_000_000)

    # State shown to the player

    def get_actions(self, node: NodeId) -> list[str]:
        """Return the actions that apply to a node in its current state."""
        host = self.cluster.nodes[node]
        if not host.is_running:
            return ["restart"]
        if host.is_paused:
            return ["resume"]
        prepare = ["prepare"] if self._get_manual_election(node) else []
        return ["request", *prepare, "kill", "pause", "heal" if node in self._partitioned else "partition", "wipe"]

    def describe_state(self) -> str:
        """Return the nodes' roles and the held messages as a clause, in the words that actions use for them."""
        roles = {node: role for role in ("follower", "leader", "paused", "down") for node in self._find_nodes(role)}
        nodes = ", ".join(f"{node} ({roles[node]})" for node in self.cluster.ids)
        if not self.config.manual_delivery:
            return f"the nodes are {nodes}"
        messages = ", ".join(f"{message.kind} {message.src}>{message.dst}" for _, _, message in self.held.values())
        return f"the nodes are {nodes}, and the messages in flight are: {messages or 'none'}"

    def list_events(self) -> list[str]:
        """Return the names of the events so far that a lesson goal can refer to, oldest first."""
        events = [line.transition.value for line in self._recorder.lines if line.transition]
        return [*events, "violation"] if self.violation else events

    def get_proposals(self) -> list[tuple[int, int, str]]:
        """Return (slot, round, description) for every proposal so far."""
        checker = self.cluster.invariants
        assert isinstance(checker, MultiPaxosInvariants)
        names = {client.client: _format_client(client).lower() for client in self.cluster.clients}
        proposals = []
        for (slot, rnd), value in sorted(checker.proposed.items()):
            try:
                command = msgspec.msgpack.decode(value, type=Command[BankOp] | None)
            except msgspec.ValidationError:  # The value is no deposit, but for example the reconfiguration of "admit".
                text = next(text for _, other, text in self._recorder.get_proposals(slot) if other == rnd)
            else:
                text = "no-op" if command is None else f"deposit {command.op.amount} ({names[command.client]})"
            proposals.append((slot, rnd, text))
        return proposals

    def get_recording(self) -> Recording:
        """Return the recording since the start of the game."""
        recording = self._recorder.get_recording()
        recording.start_ms = self._start_ms
        return recording


def _format_client(client: SimClient) -> str:
    return f"Client {client.index + 1}"


def _get_deposit_amount(client: SimClient) -> int:
    return 10 * (client.index + 1)
