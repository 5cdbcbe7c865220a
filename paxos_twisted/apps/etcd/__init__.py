"""The etcd v3 data model: revisions, transactions and leases. `paxos_twisted.server.etcd` serves its API."""
