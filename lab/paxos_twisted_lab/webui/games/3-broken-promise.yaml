title: Promises are broken
text:
  - "A rule is switched off: who has promised a round to a new leader ignores the old one. Now nodes vote for both."
  - You are the network. Messages wait until you deliver them or lose them.
cluster: {network: true, asks_again: false}
orders: [ask, kill, freeze]
rule: accept-below-promise
tasks:
  - do: Make the nodes decide on two different deposits for the same slot.
    done: {told: chosen in round}
    then: The Accept of the old leader was late. It found a node that voted for it, although it had voted for the new leader's deposit before.
    by: [ask leader, freeze leader, deliver Prepare, deliver Promise, ask leader, deliver Accept 1>2, deliver Accept 3>2]
