"""Watches of the etcd application, which the native port and the etcd port share. They need no `etcd` extra."""
