title: Phase 1 without a quorum
text:
  - >-
    Disabled rule: a proposer needs promises from a quorum of acceptors. Here its own promise is enough.
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true, client_failover: false}
actions: [request, kill, pause]
rule: phase1-minority
tasks:
  - instruction: >-
      Violate agreement: get a second deposit proposed for a slot whose value is already chosen.
    goal: {event: violation}
    explanation: >-
      A leader that skips the other acceptors in phase 1 does not learn of their votes, and does not keep them from voting
      in an older round. It can therefore propose one deposit although a quorum chooses another.
    solution: [request leader, deliver Accept, kill leader, request leader]
