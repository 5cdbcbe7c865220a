"""A Jinja filter that generates the key with which a node exporter serves HTTPS."""

import runpy
from pathlib import Path
from typing import Any


def self_signed_pem(repository: str) -> str:
    """Return a new private key and its certificate, using the module in a checkout of the project."""
    module = runpy.run_path(str(Path(repository, "paxos_twisted/security/self_signed.py")))
    return str(module["make_self_signed_pem"]().decode())


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"self_signed_pem": self_signed_pem}
