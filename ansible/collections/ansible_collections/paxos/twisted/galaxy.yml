---
# In the repository, this directory holds links to the files in ansible/. The wheel has the files themselves.
namespace: paxos
name: twisted
version: 0.7.0-dev0
description: Deploy, monitor and test a Paxos-Twisted cluster
readme: README.md
authors: [The Paxos-Twisted authors]
license: [Apache-2.0]
tags: [database, infrastructure, linux, monitoring]
