"""The virtual lab: systemd-nspawn machines on a private network. See docs/operations.md."""
