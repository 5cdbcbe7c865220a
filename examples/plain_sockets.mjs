// A client on plain sockets, see docs/wire.md. Beside `paxoscluster up`, type: node plain_sockets.mjs
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";

const [ca, cert, key] = ["ca.crt", "operator.crt", "operator.key"].map((name) => readFileSync(`clusters/local/certs/${name}`));
let client = Math.floor(Math.random() * 2 ** 53), birth;

async function ask(seq, operation) { // `seq` lets a repeated request take effect once
  for (let turn = 0; turn < 300; turn++, await sleep(10)) { // one node after the other, until one answers
    const node = connect({ host: "127.0.0.1", port: 7101 + (turn % 3), ca, cert, key });
    node.setTimeout(1000, () => node.destroy(Error("silence")));
    const say = (message) => node.write(JSON.stringify(message) + "\n");
    say([100, 2, "local", "bank", client]); // ClientHello
    try {
      for await (const line of createInterface(node)) {
        const message = JSON.parse(line);
        if (message[0] === 101) say([1, client, (birth ??= message[4]), seq, seq, operation]); // ClientWelcome: Command
        else if (message[0] === 2) return message[3]; // Answer
        else if (message[0] === 104 && message[1] !== "full") return Promise.reject(Error(message[2])); // Rejected, for good
        else if (![14, 16].includes(message[0])) break; // AnswerBundle, Members: be patient. All others: this node does not lead
      }
    } catch { /* nobody is there */ } finally { node.destroy(); }
  }
  throw Error("nobody answers");
}

console.log(await ask(1, [1, 17, 100])); // deposit 100 into account 17
