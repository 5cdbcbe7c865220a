title: All rules are on
text:
  - This is the engine as it is shipped, and you are the network. Can you make the nodes decide on two deposits for the same slot?
  - Nobody has managed it yet.
cluster: {network: true}
orders: [ask, kill, freeze]
