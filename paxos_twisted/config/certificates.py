"""Certificate issuance for the nodes in a cluster configuration."""

from collections.abc import Iterable

from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.config.config import Config, NodeConfig
from paxos_twisted.config.validation import is_loopback


def ensure_certificates(config: Config, users: Iterable[str] = (), *, renew: bool = False) -> list[str]:
    """Issue any certificates that are missing from `config.cert_dir`, expire soon or lack a node's address.

    Args:
        config: The cluster configuration.
        users: Users who need a certificate, in addition to the nodes and the operator.
        renew: Whether to reissue all certificates except the CA's.

    Returns:
        The names of the issued certificates.

    Raises:
        IdentityError: The CA key is missing.
        OSError: The directory is not writable.
    """
    from paxos_twisted.security.ca import issue_certificates  # noqa: PLC0415  # cryptography is slow to import.

    hosts = {int(node.id): [*_list_hosts(node), *config.tls_extra_names] for node in config.nodes}
    return issue_certificates(config.cert_dir, config.shared.cluster, hosts, (OPERATOR, *users), force=renew)


def _list_hosts(node: NodeConfig) -> list[str]:
    """Return the names under which clients that verify host names, such as etcdctl and curl, reach a node."""
    addresses = [address for address in (node.address, node.http, node.etcd) if address is not None]
    hosts = [address.host for address in addresses]
    return [*hosts, "localhost"] if any(map(is_loopback, addresses)) else hosts
