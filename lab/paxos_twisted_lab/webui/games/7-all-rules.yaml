title: All rules enabled
text:
  - This is the unmodified engine, and you control the network. Try to get two different deposits chosen for one slot.
  - Paxos guarantees agreement under any message loss, delay or crash, so a win would be a bug in this implementation.
cluster: {manual_delivery: true}
actions: [request, kill, pause]
