"""A client on plain sockets, see docs/wire.md. Beside `paxoscluster up`, type: python plain_sockets.py"""

import json, random, socket, ssl, time
from contextlib import suppress

tls = ssl.create_default_context(cafile="clusters/local/certs/ca.crt")
tls.load_cert_chain("clusters/local/certs/operator.crt", "clusters/local/certs/operator.key")
client, births = random.getrandbits(53), []


def ask(seq, operation):
    """Ask one node after the other, until one answers. Its number lets a repeated request take effect once."""
    for node in 100 * [("127.0.0.1", 7101), ("127.0.0.1", 7102), ("127.0.0.1", 7103)]:
        with suppress(OSError, ValueError), socket.create_connection(node, timeout=1) as plain:
            stream = tls.wrap_socket(plain, server_hostname=node[0]).makefile("rw")
            print(json.dumps([100, 2, "local", "bank", client]), file=stream, flush=True)  # ClientHello
            for message in map(json.loads, stream):
                if message[0] == 101:  # ClientWelcome
                    births.append(message[4])
                    print(json.dumps([1, client, births[0], seq, seq, operation]), file=stream, flush=True)  # Command
                elif message[0] == 2:  # Answer
                    return message[3]
                elif message[0] == 104 and message[1] != "full":  # Rejected, for good
                    raise SystemExit(message[2])
                elif message[0] not in (14, 16):  # AnswerBundle, Members: be patient. Others: it does not lead
                    break
        time.sleep(0.01)
    raise TimeoutError("nobody answers")


print(ask(1, [1, 17, 100]))  # deposit 100 into account 17
