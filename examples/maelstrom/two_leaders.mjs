#!/usr/bin/env node
// A deliberately broken store: paxoscluster maelstrom grade examples/maelstrom/two_leaders.mjs -w lin-kv
//
// A node acts as leader if it receives no heartbeats from a lower-numbered node, so a partition causes split brain.
import { createInterface } from "node:readline";

let me, nodes = [];
const data = new Map(), lastHeartbeat = new Map();

const send = (dest, body) => console.log(JSON.stringify({ src: me, dest, body }));
const leader = () => nodes.find((node) => node === me || Date.now() - lastHeartbeat.get(node) < 1000);

function receive(src, body) {
  const { type, key, msg_id: in_reply_to } = body;
  if (type === "init") {
    [me, nodes] = [body.node_id, body.node_ids];
    nodes.forEach((node) => lastHeartbeat.set(node, Date.now()));
    setInterval(() => nodes.forEach((node) => node !== me && send(node, { type: "heartbeat" })), 200);
    send(src, { type: "init_ok", in_reply_to });
  } else if (type === "heartbeat") {
    lastHeartbeat.set(src, Date.now());
  } else if (type === "copy") {
    data.set(key, body.value);
  } else if (type === "forward") {
    receive(body.client, body.request);
  } else if (leader() !== me) {
    send(leader(), { type: "forward", client: src, request: body });
  } else if (type !== "write" && !data.has(key)) {
    send(src, { type: "error", code: 20, in_reply_to });
  } else if (type === "read") {
    send(src, { type: "read_ok", value: data.get(key), in_reply_to });
  } else if (type === "cas" && data.get(key) !== body.from) {
    send(src, { type: "error", code: 22, in_reply_to });
  } else {
    const value = type === "write" ? body.value : body.to;
    data.set(key, value);
    nodes.forEach((node) => node !== me && send(node, { type: "copy", key, value }));
    send(src, { type: `${type}_ok`, in_reply_to });
  }
}

createInterface({ input: process.stdin }).on("line", (line) => {
  const { src, body } = JSON.parse(line);
  receive(src, body);
}).on("close", () => process.exit());
