// A client on plain sockets, see docs/wire.md. Beside `paxoscluster up`, type: node plain_sockets.mjs
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";

const [ca, cert, key] = ["ca.crt", "operator.crt", "operator.key"].map((name) => readFileSync(`clusters/local/certs/${name}`));
const client = Math.floor(Math.random() * 2 ** 53);
let birth;

/** Ask one node after the other, until one answers. Its number lets a repeated request take effect once. */
async function ask(seq, operation) {
  for (let turn = 0; turn < 300; turn++, await sleep(10)) {
    const node = connect({ host: "127.0.0.1", port: 7101 + (turn % 3), ca, cert, key, timeout: 1000 });
    const say = (message) => node.write(JSON.stringify(message) + "\n");
    node.on("timeout", () => node.destroy(Error("silence")));
    say([100, 2, "local", "bank", client]); // ClientHello
    try {
      for await (const line of createInterface(node)) {
        const message = JSON.parse(line);
        if (message[0] === 101) say([1, client, (birth ??= message[4]), seq, seq, operation]); // ClientWelcome: Command
        else if (message[0] === 2) return message[3]; // Answer
        else if (message[0] === 104 && message[1] !== "full") return Promise.reject(Error(message[2])); // Rejected, for good
        else if (message[0] !== 14) break; // AnswerBundle: be patient. All others: this node does not lead
      }
    } catch {} // nobody is there
    finally { node.destroy(); }
  }
  throw Error("nobody answers");
}

console.log(await ask(1, [1, 17, 100])); // deposit 100 into account 17
