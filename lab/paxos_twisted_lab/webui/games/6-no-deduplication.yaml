title: No deduplication
text:
  - >-
    Disabled rule: replicas use a session table to detect retried requests. Here they execute every retry.
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true}
actions: [request, kill, pause]
rule: no-session-table
tasks:
  - instruction: >-
      Violate exactly-once execution: get one deposit applied twice.
    goal: {event: violation}
    explanation: >-
      A client retries after it has lost its leader, so its deposit can be decided in two slots. Without a session table,
      it is then applied twice.
    solution:
      - request leader
      - deliver Accept
      - kill leader
      - deliver Prepare
      - deliver Promise
      - deliver Accept
      - deliver Learn
      - deliver Accept
      - deliver Learn
