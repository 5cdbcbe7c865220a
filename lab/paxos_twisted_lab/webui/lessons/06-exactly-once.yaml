title: Exactly-once execution
text:
  - >-
    A client that gets no reply cannot know whether its request or only the reply was lost, so it retries. Is the
    deposit then applied twice?
cluster: {manual_delivery: true}
actions: [request, kill]
terms:
  apply: To execute a decided command on the replica, here by changing the balance.
  sequence number: A client numbers its requests, and a retry keeps the number.
  session: The record of one client's sequence numbers and results, which every replica keeps.
  idempotent: Having the same effect whether it is performed once or repeatedly.
references:
  - "Ongaro, Consensus: Bridging Theory and Practice (2014), section 6.3."
tasks:
  - instruction: Send a request to the leader, deliver one Accept, and kill the leader.
    goal: {actions: [request leader, deliver Accept, kill leader], down: 1, waiting: 1}
    explanation: >-
      A quorum has voted for the deposit, but the client has no reply. It retries the same request on the other nodes.
  - instruction: Deliver messages until the client receives its reply.
    goal: {free_delivery: true, replies: 1}
    explanation: >-
      The new leader recovered the deposit in phase 1 and also received the retry. It applied slot 0 first, and so
      recognized the retry instead of proposing it for a second slot.
  - instruction: Send another request, and deliver messages until it completes.
    goal: {actions: [request running], free_delivery: true, replies: 1}
    explanation: >-
      The balance is 30: the deposits of 10 and 20 were each applied once. A request whose sequence number is already in the
      client's session gets the stored result instead of being applied. That makes retries idempotent.
