"""Fake nodes that answer every request according to a behavior, for tests that run through many retries."""

from collections.abc import Callable
from typing import Any

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp, BankResult
from paxos_twisted.protocol.client import MembershipUpdate, OpReply, ReadRequest, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted_client.core.session import Request
from tests.client.harness import OP, ClientHarness, FakeNode

STEP_S = 0.01
READ = BankOp(BALANCE, 17, 0)

Call = Command[Any] | ReadRequest[Any]
Behavior = Callable[[FakeNode, Call], Any]
"""A function that returns a node's reply to a request, or None if it sends none."""


def serve(node: FakeNode, call: Call) -> OpReply[BankResult]:
    return OpReply(call.client, call.seq, BankResult(call.op.account, 7))


def reject(reason: str) -> Behavior:
    return lambda node, call: RequestRejected(call.client, call.seq, reason, f"node {node.node} says {reason}")


def redirect_to_first(node: FakeNode, call: Call) -> Any:
    return node.make_redirect(node.harness.nodes[0], call.client, call.seq)


def serve_only_reads(node: FakeNode, call: Call) -> Any:
    return serve(node, call) if call.op == READ else reject("disk-full")(node, call)


class ScriptedCluster:
    """A client and its nodes, each of which answers every request according to one behavior."""

    def __init__(self, *behaviors: Behavior, is_advertised: bool = True, **options: Any) -> None:
        self.harness = ClientHarness(len(behaviors), **options)
        self.nodes = self.harness.nodes
        self.session = self.harness.pool.open_session()
        self.behaviors = list(behaviors)
        self.received: list[list[Call]] = [[] for _ in behaviors]
        self._members = MembershipUpdate(tuple(str(node.address) for node in self.nodes) if is_advertised else ())
        for node in self.nodes:
            node.supports_read_index = True

    def submit(self, op: BankOp = OP, timeout_s: float | None = None) -> Request:
        return self.session.submit(op, lambda request: None, timeout_s=timeout_s)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            self.harness.clock.advance(STEP_S)
            for node, behavior, received in zip(self.nodes, self.behaviors, self.received, strict=True):
                if node.has_pending_dial:
                    node.welcome(self._members)
                if node.is_connected:
                    calls = [message for message in node.read_messages() if isinstance(message, Command | ReadRequest)]
                    received.extend(calls)
                    for call in calls:
                        if (reply := behavior(node, call)) is not None:
                            node.send(reply)


MakeCluster = Callable[..., ScriptedCluster]
