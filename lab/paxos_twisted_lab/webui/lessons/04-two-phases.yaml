title: Why two phases?
text:
  - The leader sends each deposit in a message that is called Accept. A node that agrees writes it down. That is its vote, and it says so with a Learn.
  - That is phase 2 of the algorithm. Phase 1 is what a node does before it leads. Why is that needed?
  - This time you are the network. Messages wait until you deliver them or lose them.
cluster: {network: true}
orders: [ask, kill]
tasks:
  - do: Ask the leader for a deposit. Deliver one of its two Accepts.
    done: {waiting: 1, came: Accept}
    then: Two nodes have the deposit on disk, the leader and one more. So it counts. But the leader does not know that yet, because the Learn has not arrived.
    by: [ask leader, deliver Accept]
  - do: Kill the leader before it hears of the vote.
    done: {down: 1, waiting: 1}
    then: Two nodes are left. One of them knows of the deposit, and the other one does not. The next leader must not overlook it.
    by: [kill leader]
  - do: A node wants to lead. Deliver its Prepare, and then the Promise.
    done: {told: "leads, in round"}
    then: >-
      That was phase 1. Prepare asks: what have you voted for? Between them, the two nodes know of every deposit that may count. So the
      new leader proposes this one again.
    by: [deliver Prepare, deliver Promise]
  - do: Deliver the next Accept, and the Learn that answers it.
    done: {answered: 1}
    then: >-
      That was phase 2, and the client has its answer. Without phase 1 the new leader could have put another deposit into the same slot.
      One more Accept waits, because the client had asked again. The next lesson is about that.
    by: [deliver Accept, deliver Learn]
