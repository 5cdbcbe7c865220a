"""The endurance test of the etcd application (`make endurance`)."""
