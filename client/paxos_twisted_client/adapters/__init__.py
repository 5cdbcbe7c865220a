"""Adapters that run `paxos_twisted_client.core` on blocking sockets, asyncio and Twisted."""
