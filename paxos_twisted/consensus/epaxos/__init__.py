"""EPaxos, the leaderless engine. Any replica can propose, and non-interfering commands commit in one round trip.

Commit and recovery follow EPaxos* (Ryabinin, Gotsman and Sutra, 2025), whose recovery is proven correct. Comments cite
it as [EP*] and the original paper as [EP]. `docs/protocol-rules.md` lists the differences.

The original recovery procedure is not used because it has a published safety bug.
"""

lazy from paxos_twisted.consensus.epaxos.execution import execution_order
lazy from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum, thrifty_peers
lazy from paxos_twisted.consensus.epaxos.replica import EPaxos
lazy from paxos_twisted.consensus.epaxos.settings import Settings

__all__ = ["EPaxos", "Settings", "execution_order", "fast_quorum", "slow_quorum", "thrifty_peers"]
