title: A request that comes again is done again
text:
  - "A rule is switched off: a node remembers which requests it has answered. Now it does them again when they come again."
  - You are the network. Messages wait until you deliver them or lose them.
cluster: {network: true}
orders: [ask, kill, freeze]
rule: no-session-table
tasks:
  - do: Make a client pay twice.
    done: {told: paid in twice}
    then: The client asked another node when the first one died. But its deposit was safe already, and so it was paid in twice.
    by: [ask leader, deliver Accept, kill leader, deliver Prepare, deliver Promise, deliver Accept, deliver Learn, deliver Accept, deliver Learn]
