"""The registration of extensions. This is the only module that imports one, which `.importlinter` enforces."""

from paxos_twisted.server.extension import Extension
lazy from paxos_twisted.server.etcd.extension import ETCD_EXTENSION


def find_extension(application: str) -> Extension:
    """Return the extension of an application, by its name. That of most applications is empty."""
    if application == "etcd":
        return ETCD_EXTENSION
    return Extension()
