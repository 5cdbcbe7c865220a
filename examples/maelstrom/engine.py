#!/usr/bin/env python3
"""A Maelstrom node built on one of the consensus engines: multipaxos, epaxos or primary-backup.

    paxoscluster maelstrom grade "examples/maelstrom/engine.py epaxos" -w lin-kv

The engine performs no I/O. This program reads messages, makes log records durable *before* sending the messages that
depend on them, applies decided commands and replies to clients.
"""

import os
import random
import select
import sys
import time

import msgspec

from paxos_twisted.apps.kv.state_machine import CompareAndSet, CompareFailed, Get, KeyValueStore, KvOp, Put, Value
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted.consensus.engine import Batch, LinkState, StoredState
from paxos_twisted.consensus.records import LogRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.trace_formatter import describe_commands
from paxos_twisted.observability.trace_templates import describe_message
from paxos_twisted.protocol.command import Barrier, Command, wrap_in_array

if len(sys.argv) != 2 or sys.argv[1] not in ENGINES:
    sys.exit(f"Specify one engine: {', '.join(ENGINES)}")
engine_spec, settings = ENGINES[sys.argv[1]], ENGINE_SETTINGS[sys.argv[1]]()
read_records = msgspec.json.Decoder(list[LogRecord]).decode
read_message = msgspec.json.Decoder(engine_spec.message_type).decode
read_commands = msgspec.msgpack.Decoder(list[Command[KvOp] | Barrier | None]).decode


class Node:
    """A key-value store replica that drives a consensus engine."""

    def __init__(self, name, names):
        self.name = name
        self.store = KeyValueStore()
        self.pending = {}  # Requests that this node has proposed and must reply to.
        self.log = open("log.jsonl", "a+b", buffering=0)  # noqa: SIM115 - open until the process exits
        self.log.seek(0)
        complete_lines = [line for line in self.log if line.endswith(b"\n")]  # A crash can leave a partial last line.
        self.log.truncate(sum(map(len, complete_lines)))
        records = [record for line in complete_lines for record in read_records(line)]
        self.names = dict(enumerate(names, 1))  # Engines number their nodes from 1.
        self.ids = {member: number for number, member in self.names.items()}
        self.engine = engine_spec.factory(
            self.ids[name], list(self.names), settings, random.Random(), StoredState(records), self.store
        )
        for peer in self.names:
            if peer != self.engine.node:
                self.engine.on_link(peer, LinkState.UP)

    def send(self, dest, **body):
        sys.stdout.buffer.write(msgspec.json.encode({"src": self.name, "dest": dest, "body": body}) + b"\n")

    def receive(self, src, body):
        if "engine" in body:
            self.engine.on_message(self.ids[src], read_message(msgspec.json.encode(body["engine"])))
        elif body["type"] == "forward":
            self.receive(body["client"], body["request"])
        elif self.engine.accepts_proposals:
            client_id = random.getrandbits(62)
            self.pending[client_id] = src, body
            self.engine.on_propose(
                Batch(msgspec.msgpack.encode(Command(client_id, -1, 1, 1, parse_operation(body))), 1)
            )
        elif self.engine.leader > 0:
            self.send(self.names[self.engine.leader], type="forward", client=src, request=body)
        else:
            self.send(src, type="error", code=11, text="there is no leader", in_reply_to=body["msg_id"])

    def drive_engine(self):
        """Advance the engine's clock and process its output."""
        self.engine.on_tick(int(time.monotonic() * 1000))
        while not (out := self.engine.take_output()).is_empty() or out.is_partial:
            self.send_to_peers(out.sends)
            if out.records:
                self.log.write(msgspec.json.encode(out.records) + b"\n")
                os.fsync(self.log.fileno())
                self.engine.on_persisted(out.write_no)
            self.send_to_peers([message for _, *message in out.sends_after])
            for run in out.decided:
                for command in read_commands(wrap_in_array(run.body, run.count)):
                    if isinstance(command, Command):
                        self.apply(command)
        sys.stdout.flush()

    def send_to_peers(self, messages):
        for receivers, message in messages:
            body = getattr(message, "values", None) or getattr(message, "body", None)
            commands = read_commands(wrap_in_array(body, message.count)) if body else ()
            text = describe_message(message, describe_commands(self.store, commands, len(commands)))
            for receiver in receivers:
                self.send(self.names[receiver], type=type(message).__name__, text=text, engine=message)

    def apply(self, command):
        """Apply a decided command, and reply if this node proposed it."""
        result = self.store.apply(command.op, command.client)
        if command.client in self.pending:
            src, body = self.pending.pop(command.client)
            self.send(src, **build_reply(body["type"], result), in_reply_to=body["msg_id"])


def parse_operation(body):
    key, *values = (msgspec.json.encode(body[name]) for name in ("key", "from", "to", "value") if name in body)
    return {"read": Get, "write": Put, "cas": CompareAndSet}[body["type"]](key.decode(), *values)


def build_reply(request_type, result):
    match result:
        case Value(None) | CompareFailed(False):
            return {"type": "error", "code": 20, "text": "key does not exist"}
        case CompareFailed():
            return {"type": "error", "code": 22, "text": "value does not match"}
        case Value(value):
            return {"type": "read_ok", "value": msgspec.json.decode(value)}
    return {"type": f"{request_type}_ok"}


node, partial_line = None, b""
while True:
    if select.select([0], [], [], 0.02)[0]:
        chunk = os.read(0, 65536)
        if not chunk:
            break
        *lines, partial_line = (partial_line + chunk).split(b"\n")
        for line in lines:
            message = msgspec.json.decode(line)
            src, body = message["src"], message["body"]
            if body["type"] == "init":
                node = Node(body["node_id"], body["node_ids"])
                node.send(src, type="init_ok", in_reply_to=body["msg_id"])
            else:
                node.receive(src, body)
    if node:
        node.drive_engine()
