title: Picking the wrong vote
text:
  - >-
    Disabled rule: among the votes reported in phase 1, the proposer must pick the one with the highest round (vrnd).
    Here it picks the last.
  - >-
    You control the network: each message waits until you deliver or drop it. This game is harder, and takes three
    successive leaders.
cluster: {manual_delivery: true, client_failover: false}
actions: [request, kill, pause]
rule: any-vrnd
tasks:
  - instruction: >-
      Violate agreement: get a second deposit proposed for a slot whose value is already chosen.
    goal: {event: violation}
    explanation: >-
      An old vote may be for a deposit that was never chosen, while a vote in a higher round is for the chosen one. A leader
      that sees both can pick the wrong one.
    solution:
      - request leader
      - pause leader
      - deliver Prepare 2>1
      - deliver Promise
      - request leader
      - deliver Accept 2>1
      - kill leader
      - resume paused
      - deliver Prepare 1>3
      - deliver Promise 3>1
