title: Broken promises
text:
  - >-
    Disabled rule: an acceptor rejects proposals from rounds below the one it has promised (rnd). Here it accepts them.
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true, client_failover: false}
actions: [request, kill, pause]
rule: accept-below-promise
tasks:
  - instruction: >-
      Violate agreement: get a second deposit proposed for a slot whose value is already chosen.
    goal: {event: violation}
    explanation: >-
      A new leader relies on the promises that it has received. If an acceptor votes for an older round anyway, that
      round can choose a deposit which phase 1 did not report.
    solution:
      - request leader
      - pause leader
      - deliver Prepare 2>1
      - deliver Promise
      - request leader
      - deliver Accept 2>1
      - deliver Accept 3>1
