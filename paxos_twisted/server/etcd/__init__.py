"""The etcd extension: the etcd v3 API, and the watches and lock reports that the native client uses too.

The server knows only `extension`. The state machine is in `paxos_twisted.apps.etcd`. A put takes this way:

1. `port` accepts the connection. `http2` or `gateway` turns a request into a `server_call.ServerCall`.
2. `api` authenticates the caller, and `conversion` turns the protobuf message into an operation.
3. `submission` numbers it in a session, and hands it to admission control, where it joins the native requests.
4. Once it is applied, `submission` gets the result, and `api` sends the response.
5. `watches` finds the change in the history, and `watch_stream` sends it to the watchers.
"""
