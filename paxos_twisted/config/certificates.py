"""Certificate issuance for the nodes in a cluster configuration."""

import shlex
from collections.abc import Iterable
from typing import NamedTuple

from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.config.config import Config, NodeConfig
from paxos_twisted.config.validation import is_loopback
from paxos_twisted.security.certificates import IdentityError
lazy from paxos_twisted.security import ca


class IssuedCertificates(NamedTuple):
    """The names of the certificates that have been written, such as "ca" or "node-1"."""

    new: list[str]
    replaced: list[str]

    def describe(self) -> str:
        """Return one line for the new certificates and one for the replaced ones, or "" if there are none."""
        groups = {"issued": self.new, "replaced": self.replaced}
        return "\n".join(f"{verb}: {', '.join(names)}" for verb, names in groups.items() if names)


def ensure_certificates(
    config: Config, users: Iterable[str] = (), *, renew: bool = False, may_create_ca: bool = True
) -> IssuedCertificates:
    """Issue any certificates that are missing from `config.cert_dir`, expire soon or lack a node's address.

    Args:
        config: The cluster configuration.
        users: Users who need a certificate, in addition to the nodes and the operator.
        renew: Whether to reissue all certificates except the CA's.
        may_create_ca: Whether the cluster is new. Pass False for one that may be running elsewhere.

    Raises:
        IdentityError: The CA or its key is missing.
        OSError: The directory is not writable.
    """
    hosts = {int(node.id): [*_list_hosts(node), *config.tls_extra_names] for node in config.nodes}
    directory = config.cert_dir
    existing = {file.stem for file in directory.glob("*.crt")}
    try:
        names = ca.issue_certificates(
            directory, config.shared.cluster, hosts, (OPERATOR, *users), force=renew, may_create_ca=may_create_ca
        )
    except ca.MissingAuthorityError as error:
        raise IdentityError(
            f"{error}. Use the host that has the CA key, or restore that directory. If the cluster has no CA yet or "
            f"has lost it, run: paxosctl --config {shlex.quote(str(config.path))} cert issue --new-ca"
        ) from None
    return IssuedCertificates(
        new=[name for name in names if name not in existing], replaced=[name for name in names if name in existing]
    )


def _list_hosts(node: NodeConfig) -> list[str]:
    """Return the names under which clients that verify host names, such as etcdctl and curl, reach a node."""
    addresses = [address for address in (node.address, node.http, node.etcd) if address is not None]
    hosts = [address.host for address in addresses]
    return [*hosts, "localhost"] if any(map(is_loopback, addresses)) else hosts
