title: Ignoring earlier votes
text:
  - >-
    Disabled rule: a new leader must repropose the values that acceptors report in phase 1. Here it may propose any
    value.
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true, client_failover: false}
actions: [request, kill, pause]
rule: phase1-binds-nothing
tasks:
  - instruction: >-
      Violate agreement: get a second deposit proposed for a slot whose value is already chosen.
    goal: {event: violation}
    explanation: >-
      Phase 1 reveals every deposit that may be chosen. A leader that ignores it can propose another one for the same slot.
    solution: [request leader, deliver Accept, kill leader, deliver Prepare, deliver Promise, request leader]
