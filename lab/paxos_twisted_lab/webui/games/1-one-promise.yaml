title: One promise is enough
text:
  - "A rule is switched off: whoever wants to lead needs the promises of a majority. Now its own promise is enough."
  - You are the network. Messages wait until you deliver them or lose them.
cluster: {network: true, asks_again: false}
orders: [ask, kill, freeze]
rule: phase1-minority
tasks:
  - do: Make the nodes decide on two different deposits for the same slot.
    done: {told: chosen in round}
    then: The new leader had asked nobody. So it could not know that a majority had already voted for another deposit.
    by: [ask leader, deliver Accept, kill leader, ask leader]
