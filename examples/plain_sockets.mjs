// A standard-library client (see docs/wire.md). Run it with `node` in the directory where you ran `paxoscluster up`.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";

const [ca, cert, key] = ["ca.crt", "operator.crt", "operator.key"].map((name) => readFileSync(`clusters/local/certs/${name}`));
let client = Math.floor(Math.random() * 2 ** 53), sessionStart;

async function execute(seq, operation) { // The cluster uses `seq` to deduplicate retries.
  for (let attempt = 0; attempt < 300; attempt++, await sleep(10)) { // Try each node until one returns a result.
    const node = connect({ host: "127.0.0.1", port: 7101 + (attempt % 3), ca, cert, key });
    node.setTimeout(1000, () => node.destroy(Error("timed out")));
    const send = (message) => node.write(JSON.stringify(message) + "\n");
    send([100, 2, "local", "bank", client]); // ClientHello
    try {
      for await (const line of createInterface(node)) {
        const message = JSON.parse(line);
        if (message[0] === 101) send([1, client, (sessionStart ??= message[4]), seq, seq, operation]); // Command after ClientWelcome
        else if (message[0] === 2) return message[3]; // OpReply
        else if (message[0] === 104 && message[1] !== "full") return Promise.reject(Error(message[2])); // Permanent rejection
        else if (![14, 16].includes(message[0])) break; // Skip keepalives and membership updates; otherwise try the next node.
      }
    } catch { /* The node is unreachable. */ } finally { node.destroy(); }
  }
  throw Error("no node replied");
}

console.log(await execute(1, [1, 17, 100])); // deposit 100 into account 17
