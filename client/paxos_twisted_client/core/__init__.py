"""The sans-I/O client: sessions, leader discovery, retries, deadlines and subscriptions.

The core gets its timers and connections from a `PoolIO`, which `paxos_twisted_client.adapters` provides for blocking,
asyncio and Twisted programs. It reports results through callbacks and is not thread-safe.
"""
