"""The etcd v3 API of a node. Importing its modules requires the `etcd` extra."""
