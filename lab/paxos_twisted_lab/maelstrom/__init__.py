"""Programs of others as nodes, in any language: what `paxoscluster judge` runs. They speak Maelstrom's protocol."""
