"""Tests of the etcd state machine. `tests/compat` compares its semantics with those of etcd."""
