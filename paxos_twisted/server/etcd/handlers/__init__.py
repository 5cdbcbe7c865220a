"""The calls of the etcd API that need more than one operation of the state machine, or none."""
