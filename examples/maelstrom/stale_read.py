#!/usr/bin/env python3
"""A deliberately broken key-value store that serves stale reads.

    paxoscluster maelstrom grade examples/maelstrom/stale_read.py -w lin-kv

Node n0 handles all writes and replicates them asynchronously, but every node serves reads from its local copy.
"""

import json
import sys

node_id, nodes, data = "", [], {}


def send(dest, **body):
    print(json.dumps({"src": node_id, "dest": dest, "body": body}), flush=True)


def write(key, value):
    data[key] = value
    for node in nodes[1:]:
        send(node, type="copy", key=key, value=value)


def handle_request(body):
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
        node_id, nodes = body["node_id"], body["node_ids"]
        send(src, type="init_ok", in_reply_to=body["msg_id"])
    elif body["type"] == "copy":
        data[body["key"]] = body["value"]
    elif body["type"] in ("write", "cas") and node_id != nodes[0]:
        send(nodes[0], type="forward", client=src, request=body)
    else:
        if body["type"] == "forward":
            src, body = body["client"], body["request"]
        send(src, **handle_request(body), in_reply_to=body["msg_id"])
