"""EPaxos: the leaderless engine. Every replica proposes; what does not interfere commits in one round trip.

Commit and recovery follow EPaxos* (Ryabinin, Gotsman, Sutra 2025), the variant whose recovery is proved.
`docs/engines.md` shows how; `docs/protocol-rules.md` lists the differences from the original.
"""

from paxos_twisted.consensus.epaxos.execution import execution_order
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, slow_quorum, thrifty_peers
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.settings import Settings

__all__ = ["EPaxos", "Settings", "execution_order", "fast_quorum", "slow_quorum", "thrifty_peers"]
