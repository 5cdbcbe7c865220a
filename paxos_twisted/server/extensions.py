"""The registration of extensions. This is the only module that imports one, which `.importlinter` enforces."""

from paxos_twisted.server.extension import Extension


def find_extension(application: str) -> Extension:
    """Return the extension of an application, by its name. That of most applications is empty."""
    if application == "etcd":
        from paxos_twisted.server.etcd.extension import ETCD_EXTENSION  # noqa: PLC0415 - only its nodes load it

        return ETCD_EXTENSION
    return Extension()
