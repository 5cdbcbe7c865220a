"""Startup hook that emulates the next release in any process with this directory on `PYTHONPATH`."""

from paxos_twisted_lab.local.next_version import emulate_future_version

emulate_future_version()
