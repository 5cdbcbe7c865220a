"""The certificates of a cluster, made for the nodes that its configuration names."""

from collections.abc import Iterable

from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.config.config import Config


def make_certificates(config: Config, users: Iterable[str] = (), *, anew: bool = False) -> list[str]:
    """Make what is missing in `certs` beside the configuration, and what ends soon. Returns the names of what was made.

    Args:
        users: who gets a certificate beside the nodes and the operator.
        anew: make all of them, except for the authority.

    Raises:
        IdentityError: the authority's key is not here.
        OSError: the folder cannot be written.
    """
    from paxos_twisted.security.ca import issue  # noqa: PLC0415 (its library takes a while to load)

    hosts = {int(node.id): [at.host for at in (node.address, node.http) if at is not None] for node in config.nodes}
    return issue(config.certs, config.shared.cluster, hosts, (OPERATOR, *users), anew=anew)
