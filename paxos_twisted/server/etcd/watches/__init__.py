"""Watches of key ranges, which the etcd port and the native port share."""
