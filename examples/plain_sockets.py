"""A standard-library client (see docs/wire.md). Run it in the directory where you ran `paxoscluster up`."""

import json, random, socket, ssl, time
from contextlib import suppress

tls = ssl.create_default_context(cafile="clusters/local/certs/ca.crt")
tls.load_cert_chain("clusters/local/certs/operator.crt", "clusters/local/certs/operator.key")
client, applied = random.getrandbits(53), []


def execute(seq, operation):
    """Try each node until one returns a result. The cluster uses `seq` to deduplicate retries."""
    for node in 100 * [("127.0.0.1", 7101), ("127.0.0.1", 7102), ("127.0.0.1", 7103)]:
        with suppress(OSError, ValueError), socket.create_connection(node, timeout=1) as sock:
            stream = tls.wrap_socket(sock, server_hostname=node[0]).makefile("rw")
            print(json.dumps([100, 2, "local", "bank", client]), file=stream, flush=True)  # ClientHello
            for message in map(json.loads, stream):
                if message[0] == 101:  # ClientWelcome
                    applied.append(message[4])
                    print(json.dumps([1, client, applied[0], seq, seq, operation]), file=stream, flush=True)  # Command
                elif message[0] == 2:  # OpReply
                    return message[3]
                elif message[0] == 104 and message[1] != "full":  # Permanent rejection
                    raise SystemExit(message[2])
                # Skip keepalives and membership updates; otherwise try the next node.
                elif message[0] not in (14, 16):
                    break
        time.sleep(0.01)
    raise TimeoutError("no node replied")


print(execute(1, [1, 17, 100]))  # deposit 100 into account 17
