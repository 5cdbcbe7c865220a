"""The etcd extension: the etcd v3 API, and the watches and lock reports that the native client uses too.

The server knows only `extension`. The state machine is in `paxos_twisted.apps.etcd`. `etcd.proto` defines
the messages, and `schema` lists the methods. A put takes this way:

1. `port` accepts the connection, and `connection` tells gRPC from JSON. `http2` or `gateway` turns a request into a
   `server_call.ServerCall`, which the handlers know as a `calls.Call`.
2. `api` authenticates the caller, and `conversion` turns the protobuf message into an operation.
3. `submission` numbers it in a session, and hands it to admission control, where it joins the native requests. A
   follower does not redirect the client, but forwards the put through `paxos_twisted.replica.requests.forwarding`.
4. Once this node has applied it, `submission` gets the result, and `api` sends the response. Independently, `watches`
   finds the change in the history, and `watch_stream` sends it to the watchers.
"""
