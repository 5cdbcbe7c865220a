#!/usr/bin/env python3
"""Our engines, judged like any other program: paxoscluster judge "examples/maelstrom/engine.py epaxos" -w lin-kv

There are multipaxos, epaxos and primary-backup. The engine decides. This program does the rest: it reads messages,
writes the log *before* it sends what depends on it, applies what is decided, and answers.
"""

import os
import random
import select
import sys
import time

import msgspec

from paxos_twisted.apps.kv.state_machine import CompareAndSet, Different, Get, KeyValueStore, KvOp, Put, Value
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted.consensus.engine import Batch, LinkState
from paxos_twisted.consensus.records import LogRecord
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.trace_formatter import in_words
from paxos_twisted.observability.trace_templates import sentence
from paxos_twisted.protocol.command import Barrier, Command, array_of

if len(sys.argv) != 2 or sys.argv[1] not in ENGINES:
    sys.exit(f"Name one engine: {', '.join(ENGINES)}")
kind, settings = ENGINES[sys.argv[1]], ENGINE_SETTINGS[sys.argv[1]]()
read_records = msgspec.json.Decoder(list[LogRecord]).decode
read_message = msgspec.json.Decoder(kind.message_type).decode
read_commands = msgspec.msgpack.Decoder(list[Command[KvOp] | Barrier | None]).decode


class Node:
    def __init__(self, name, names):
        self.name = name
        self.store = KeyValueStore()
        self.waiting = {}  # requests that this node has proposed, and must answer
        self.log = open("log.jsonl", "a+b", buffering=0)  # noqa: SIM115 - it stays open
        self.log.seek(0)
        written = [line for line in self.log if line.endswith(b"\n")]  # a crash may leave half a line
        self.log.truncate(sum(map(len, written)))
        records = [record for line in written for record in read_records(line)]
        ids = [int(one[1:]) for one in names]
        recovered = records, (), NO_SLOT, NO_SLOT
        self.engine = kind.make(int(name[1:]), ids, settings, random.Random(), *recovered, application=self.store)
        for other in ids:
            if other != self.engine.node:
                self.engine.on_link(other, LinkState.UP)

    def send(self, dest, **body):
        sys.stdout.buffer.write(msgspec.json.encode({"src": self.name, "dest": dest, "body": body}) + b"\n")

    def hear(self, src, body):
        if "engine" in body:
            self.engine.on_message(int(src[1:]), read_message(msgspec.json.encode(body["engine"])))
        elif body["type"] == "forward":
            self.hear(body["client"], body["request"])
        elif self.engine.takes_commands:
            number = random.getrandbits(62)
            self.waiting[number] = src, body
            self.engine.on_propose(Batch(msgspec.msgpack.encode(Command(number, -1, 1, 1, operation(body))), 1))
        elif self.engine.leader > 0:
            self.send(f"n{self.engine.leader}", type="forward", client=src, request=body)
        else:
            self.send(src, type="error", code=11, text="there is no leader", in_reply_to=body["msg_id"])

    def work(self):
        """Do what the engine wants done."""
        self.engine.on_tick(int(time.monotonic() * 1000))
        while not (out := self.engine.take_output()).is_empty() or out.is_partial:
            self.say(out.sends)
            if out.records:
                self.log.write(msgspec.json.encode(out.records) + b"\n")
                os.fsync(self.log.fileno())
                self.engine.on_persisted(out.write_no)
            self.say([message for _, *message in out.sends_after])
            for run in out.decided:
                for command in read_commands(array_of(run.body, run.count)):
                    if isinstance(command, Command):
                        self.apply(command)
        sys.stdout.flush()

    def say(self, messages):
        for receivers, message in messages:
            body = getattr(message, "values", None) or getattr(message, "body", None)
            commands = read_commands(array_of(body, message.count)) if body else ()
            text = sentence(message, in_words(self.store, commands, len(commands)))
            for receiver in receivers:
                self.send(f"n{receiver}", type=type(message).__name__, text=text, engine=message)

    def apply(self, command):
        """The same on all nodes, in the same order."""
        result = self.store.apply(command.op, command.client)
        if command.client in self.waiting:
            src, body = self.waiting.pop(command.client)
            self.send(src, **answer(body["type"], result), in_reply_to=body["msg_id"])


def operation(body):
    key, *values = (msgspec.json.encode(body[name]) for name in ("key", "from", "to", "value") if name in body)
    return {"read": Get, "write": Put, "cas": CompareAndSet}[body["type"]](key.decode(), *values)


def answer(asked, result):
    match result:
        case Value(None) | Different(False):
            return {"type": "error", "code": 20, "text": "there is no such key"}
        case Different():
            return {"type": "error", "code": 22, "text": "it holds something else"}
        case Value(value):
            return {"type": "read_ok", "value": msgspec.json.decode(value)}
    return {"type": f"{asked}_ok"}


node, rest = None, b""
while True:
    if select.select([0], [], [], 0.02)[0]:
        piece = os.read(0, 65536)
        if not piece:
            break
        *lines, rest = (rest + piece).split(b"\n")
        for line in lines:
            message = msgspec.json.decode(line)
            src, body = message["src"], message["body"]
            if body["type"] == "init":
                node = Node(body["node_id"], body["node_ids"])
                node.send(src, type="init_ok", in_reply_to=body["msg_id"])
            else:
                node.hear(src, body)
    if node:
        node.work()
