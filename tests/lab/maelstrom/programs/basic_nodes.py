"""Correct and subtly wrong nodes for the basic workloads. Usage: basic_nodes.py CLASS."""

import fcntl
import itertools
import json
import os
import select
import sys
import time
from types import GeneratorType


class Node:
    """An event loop. A handler returns its reply's fields, and may yield `(service, request)` to make a call."""

    def __init__(self):
        self.peers, self.waiting, self.counter = [], {}, itertools.count(1)
        self.state = {}

    def run(self):
        partial_line, next_tick = b"", 0
        while True:
            if select.select([0], [], [], 0.05)[0]:
                *lines, partial_line = (partial_line + (os.read(0, 65536) or sys.exit())).split(b"\n")
                for line in lines:
                    self.receive(json.loads(line))
            if time.monotonic() > next_tick:
                next_tick = time.monotonic() + 0.2
                self.tick()

    def receive(self, message):
        body = message["body"]
        if "in_reply_to" in body:
            self.resume(*self.waiting.pop(body["in_reply_to"]), body)
        elif isinstance(result := getattr(self, body["type"])(body), GeneratorType):
            self.resume(message, result, None)
        elif "msg_id" in body:
            self.reply(message, result)

    def resume(self, request, handler, result):
        try:
            service, body = handler.send(result)
        except StopIteration as stop:
            self.reply(request, stop.value)
        else:
            self.waiting[msg_id := next(self.counter)] = request, handler
            self.send(service, {**body, "msg_id": msg_id})

    def reply(self, request, fields):
        body = request["body"]
        self.send(request["src"], {"type": f"{body['type']}_ok", **(fields or {}), "in_reply_to": body["msg_id"]})

    def send(self, dest, body):
        print(json.dumps({"src": self.name, "dest": dest, "body": body}), flush=True)

    def gossip(self, state):
        for peer in self.peers:
            self.send(peer, {"type": "merge", "state": state})

    def init(self, body):
        self.name = body["node_id"]
        self.peers = [node for node in body["node_ids"] if node != self.name]

    def tick(self):
        pass


class Echo(Node):
    def echo(self, body):
        return {"echo": body["echo"]}


class EchoUnusually(Echo):
    """A correct node that makes use of everything that Maelstrom tolerates."""

    def receive(self, message):
        assert isinstance(message["id"], int)
        if message["src"].startswith("c"):
            super().receive(message)
            super().receive(message)
            self.send(message["src"], {"type": "unsolicited"})
            self.send("n0", {"type": 7, "msg_id": "not a number"})


class EchoTruncated(Node):
    def echo(self, body):
        return {"echo": body["echo"][:17]}


class EchoCachedByMessageId(Node):
    def echo(self, body):
        return {"echo": self.state.setdefault(body["msg_id"], body["echo"])}


class Ids(Node):
    def generate(self, _body):
        return {"id": [self.name, next(self.counter)]}


class IdsFromMessageId(Node):
    def generate(self, body):
        return {"id": [self.name, body["msg_id"]]}


class IdsFromClock(Node):
    def generate(self, _body):
        return {"id": [self.name, round(time.time(), 1)]}


class IdsFromFirstNode(Ids):
    """A node that is safe, but unavailable during a partition."""

    def generate(self, body):
        return super().generate(body) if self.name == "n0" else (yield "n0", body)


class Set(Node):
    """A node for `broadcast` and `g-set`. It maps each value to the node that received it."""

    def topology(self, body):
        self.peers = body["topology"][self.name]

    def broadcast(self, body):
        self.add({"element": body["message"]})

    def add(self, body):
        self.state[str(body["element"])] = self.name

    def read(self, _body):
        return dict.fromkeys(("messages", "value"), list(map(int, self.state)) or None)

    def merge(self, body):
        self.state.update(body["state"])

    def tick(self):
        self.gossip(self.state)


class SetWithoutRelay(Set):
    def tick(self):
        self.gossip({value: origin for value, origin in self.state.items() if origin == self.name})


class SetWithoutRetry(Set):
    sent = 0

    def tick(self):
        self.gossip(dict(list(self.state.items())[self.sent :]))
        self.sent = len(self.state)


class SetWhereLargerWins(Set):
    def merge(self, body):
        self.state = max(self.state, body["state"], key=len)


class Counter(Node):
    """A PN-counter, with separate totals of each node's increments and decrements."""

    def add(self, body):
        key = self.get_key(body["delta"])
        self.state[key] = self.state.get(key, 0) + body["delta"]

    def get_key(self, delta):
        return f"{self.name} {delta < 0}"

    def read(self, _body):
        return {"value": sum(self.state.values())}

    def merge(self, body):
        for key, total in body["state"].items():
            self.state[key] = max(self.state.get(key, 0), total, key=abs)

    def tick(self):
        self.gossip(self.state)


class CounterWithNetTotals(Counter):
    def get_key(self, _delta):
        return self.name


class CounterWithSharedTotals(Counter):
    def get_key(self, delta):
        return str(delta < 0)


class StoredCounter(Node):
    """A counter in `seq-kv`. A unique write makes the following read current."""

    update = "cas"

    def read(self, _body):
        yield "seq-kv", {"type": "write", "key": self.name, "value": next(self.counter)}
        return {"value": (yield "seq-kv", {"type": "read", "key": "total"}).get("value", 0)}

    def add(self, body):
        while True:
            old = (yield from self.read(body))["value"]
            new = old + body["delta"]
            fields = {"from": old, "to": new, "create_if_not_exists": True} if self.update == "cas" else {"value": new}
            if (yield "seq-kv", {"type": self.update, "key": "total", **fields})["type"] != "error":
                return


class StoredCounterWithoutCas(StoredCounter):
    update = "write"


class Proxy(Node):
    service = "lin-kv"

    def read(self, body):
        return (yield self.service, body)

    write = cas = read


class ProxyToSeqKv(Proxy):
    service = "seq-kv"


class ProxyToLwwKv(Proxy):
    service = "lww-kv"


class CentralStore(Node):
    """A store whose only copy is on n2, which replies directly to the other nodes' clients."""

    def receive(self, message):
        if message["body"]["type"] == "init" or self.name == "n2":
            super().receive(message)
        else:
            print(json.dumps({**message, "dest": "n2"}), flush=True)

    def read(self, body):
        return {"value": self.state.get(body["key"])}

    def write(self, body):
        self.state[body["key"]] = body["value"]

    def cas(self, body):
        if self.state.get(body["key"]) != body["from"]:
            return {"type": "error", "code": 22}
        self.state[body["key"]] = body["to"]
        return None


class EchoOnce(Echo):
    def echo(self, body):
        return super().echo(body) if next(self.counter) == 1 else {"type": "error", "code": 11}


class SetWithOneWriter(Set):
    def add(self, body):
        return super().add(body) if self.name == "n0" else {"type": "error", "code": 11}


class SetInSharedFile(Node):
    def topology(self, body):
        pass

    def broadcast(self, body):
        with open("../values", "a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            print(body["message"], file=file)

    def read(self, _body):
        with open("../values", "a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            return {"messages": list(map(int, file))}


class CounterAlwaysZero(Counter):
    """A counter that leaves the outcome of every real addition unknown."""

    def add(self, body):
        return {"type": "error", "code": 13} if body["delta"] else None


class Registers(Node):
    """A totally available store in which the highest value wins."""

    def txn(self, body):
        for operation in body["txn"]:
            if operation[0] == "w":
                self.state[str(operation[1])] = operation[2]
            operation[2] = self.state.get(str(operation[1]))
        return {"txn": body["txn"]}

    merge, tick = Counter.merge, Counter.tick


class RegistersWithoutMerge(Registers):
    def merge(self, body):
        pass


class RegistersOnFirstNode(RegistersWithoutMerge):
    def txn(self, body):
        return super().txn(body) if self.name == "n0" else (yield "n0", body)


class Log(Node):
    """A log on n0, in which the latest commit wins and a key without commits has offset 0."""

    forwarded = ("send", "poll", "commit_offsets", "list_committed_offsets")

    def receive(self, message):
        body = message["body"]
        if body["type"] in self.forwarded and self.name != "n0":
            print(json.dumps({**message, "dest": "n0"}), flush=True)
        elif body["type"] == "send":
            log = self.state.setdefault(body["key"], [])
            log.append([len(log), body["msg"]])
            self.reply(message, {"offset": len(log) - 1})
        else:
            super().receive(message)

    def poll(self, body):
        return {"msgs": {key: self.state.get(key, [])[start:] for key, start in body["offsets"].items()}}

    def commit_offsets(self, body):
        self.state.update({("commit", key): offset for key, offset in body["offsets"].items()})

    def list_committed_offsets(self, body):
        return {"offsets": {key: self.state.get(("commit", key), 0) for key in body["keys"]}}


class LogWithLocalPolls(Log):
    forwarded = ("send", "commit_offsets", "list_committed_offsets")


class LogWithLocalCommits(Log):
    forwarded = ("send", "poll")


if __name__ == "__main__":
    globals()[sys.argv[1]]().run()
