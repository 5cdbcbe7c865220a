#!/usr/bin/env python3
"""A wrong store: paxoscluster judge examples/maelstrom/stale_read.py -w lin-kv

n1 does all writes, and copies them to the others. But each node answers reads from its own copy, which may be old.
"""

import json
import sys

me, nodes, data = "", [], {}


def send(dest, **body):
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)


def write(key, value):
    data[key] = value
    for node in nodes[1:]:
        send(node, type="copy", key=key, value=value)


def answer(body):
    match body["type"]:
        case "read" if body["key"] in data:
            return {"type": "read_ok", "value": data[body["key"]]}
        case "write":
            write(body["key"], body["value"])
            return {"type": "write_ok"}
        case "cas" if data.get(body["key"]) == body["from"]:
            write(body["key"], body["to"])
            return {"type": "cas_ok"}
    return {"type": "error", "code": 22 if body["key"] in data else 20}


for line in sys.stdin:
    message = json.loads(line)
    src, body = message["src"], message["body"]
    if body["type"] == "init":
        me, nodes = body["node_id"], body["node_ids"]
        send(src, type="init_ok", in_reply_to=body["msg_id"])
    elif body["type"] == "copy":
        data[body["key"]] = body["value"]
    elif body["type"] in ("write", "cas") and me != nodes[0]:
        send(nodes[0], type="forward", client=src, request=body)
    else:
        if body["type"] == "forward":
            src, body = body["client"], body["request"]
        send(src, **answer(body), in_reply_to=body["msg_id"])
