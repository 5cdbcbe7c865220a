title: Nobody leads
text:
  - A leader does most of the work, and clients wait while a new one is chosen. Can a cluster do without? This one can. Its algorithm is called EPaxos.
cluster: {engine: epaxos, nodes: 5}
orders: [ask, kill, ask all]
tasks:
  - do: Ask any node for a deposit.
    done: {answered: 1}
    then: This node asked the others by itself, and answered when enough of them had agreed. Every node can do this.
    by: [ask 2]
  - do: Now let five clients ask all nodes at the same time.
    done: {answered: 5, came: Accept}
    then: >-
      All of them wanted the same account, and the nodes heard of them in different orders. So some had to ask a second time, with an Accept, to agree on
      one order. That is the price. Deposits to different accounts do not need it.
    by: [ask all]
  - do: Kill a node. Then ask another one.
    done: {down: 1, answered: 1}
    then: No node had to become leader first. Only the clients of the dead node notice its death, and they go to another one.
    by: [kill 1, ask 2]
