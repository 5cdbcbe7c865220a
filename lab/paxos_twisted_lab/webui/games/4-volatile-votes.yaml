title: Votes that are not durable
text:
  - >-
    Disabled rule: a restarted acceptor recovers its votes (vrnd and vval) from disk. Here it starts without them.
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true, client_failover: false}
actions: [request, kill, pause]
rule: restart-loses-votes
tasks:
  - instruction: >-
      Violate agreement: get a second deposit proposed for a slot whose value is already chosen.
    goal: {event: violation}
    explanation: >-
      Two quorums may intersect only in acceptors that have restarted. If those have lost their votes, phase 1 can miss
      the chosen value.
    solution:
      - request leader
      - deliver Accept 3>1
      - kill 1
      - restart 1
      - kill leader
      - deliver Prepare
      - deliver Promise
      - request leader
