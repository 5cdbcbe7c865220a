---
# A read request for each application that also succeeds on empty state.
bankclient_probe_commands:
  bank: [balance, "0"]
  kv: [list, deploy]
  chat: [rooms]
  auction: [auctions]
