title: Any old vote will do
text:
  - "A rule is switched off: if a new leader hears of several votes, it takes the one from the highest round. Now it takes any of them."
  - You are the network. Messages wait until you deliver them or lose them. This one is hard. You need three leaders.
cluster: {network: true, asks_again: false}
orders: [ask, kill, freeze]
rule: any-vrnd
tasks:
  - do: Make the nodes decide on two different deposits for the same slot.
    done: {told: chosen in round}
    then: The first deposit had one vote, and the second one had a majority. The third leader heard of both, and took the wrong one.
    by:
      - ask leader
      - freeze leader
      - deliver Prepare
      - deliver Promise
      - ask leader
      - deliver Accept 1>2
      - thaw frozen
      - freeze leader
      - deliver Prepare 2>3
      - deliver Promise 3>2
