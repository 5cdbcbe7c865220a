"""Breakdown of client-visible outages into failover phases. See `docs/fault-injection.md`.

- `model` defines the inputs: client steps, node events and the fault, all on one clock.
- `breakdown` splits an outage into contiguous phases.
- `loaders` extracts outages from client histories and merges node events.

The package uses only the standard library, so it also runs on an Ansible controller.
"""
