title: Nodes forget their votes
text:
  - "A rule is switched off: a node that starts again reads from its disk what it has voted for. Now it begins with an empty memory."
  - You are the network. Messages wait until you deliver them or lose them.
cluster: {network: true, asks_again: false}
orders: [ask, kill, freeze]
rule: restart-forgets-votes
tasks:
  - do: Make the nodes decide on two different deposits for the same slot.
    done: {told: chosen in round}
    then: A majority had voted, but then one of these nodes forgot it. When the other one was down, nobody knew of the deposit.
    by: [ask leader, deliver Accept 3>1, kill 1, start 1, kill leader, deliver Prepare, deliver Promise, ask leader]
