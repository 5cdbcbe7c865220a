title: A new leader does not care about old votes
text:
  - "A rule is switched off: what the others have voted for before, a new leader proposes again. Now it proposes what it likes."
  - You are the network. Messages wait until you deliver them or lose them.
cluster: {network: true, asks_again: false}
orders: [ask, kill, freeze]
rule: phase1-binds-nothing
tasks:
  - do: Make the nodes decide on two different deposits for the same slot.
    done: {told: chosen in round}
    then: The Promise told the new leader of the first deposit. It paid no attention, and put another one into the same slot.
    by: [ask leader, deliver Accept, kill leader, deliver Prepare, deliver Promise, ask leader]
