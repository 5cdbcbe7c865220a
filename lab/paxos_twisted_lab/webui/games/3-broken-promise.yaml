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
      The old leader's delayed Accept reached an acceptor that had promised a higher round. The acceptor voted for it
      anyway, so two values had a quorum.
    solution:
      - request leader
      - pause leader
      - deliver Prepare 2>1
      - deliver Promise
      - request leader
      - deliver Accept 2>1
      - deliver Accept 3>1
