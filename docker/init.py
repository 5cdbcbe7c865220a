"""Makes what a new cluster needs: configuration, certificates, and the data directories of new nodes.

Done once for all nodes together, and never again: when the configuration is there, nothing is made. So a node whose
volume was lost does not come back as if it had never promised anything; it refuses to start, and says why.
"""

import os
import shutil
import sys
from pathlib import Path

from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.config.config import load
from paxos_twisted.storage.directory import create

NODES = 3
ETC = Path(os.environ.get("PAXOS_ETC", "/etc/paxosnode"))
DATA = Path(os.environ.get("PAXOS_DATA", "/data"))
SCRAPER = Path(os.environ.get("PAXOS_SCRAPER", "/var/lib/paxosnode"))
PREFIX = os.environ.get("PAXOS_PREFIX", "172.28.7")
NAME = os.environ.get("PAXOS_CLUSTER", "docker")
ENGINE = os.environ.get("PAXOS_ENGINE", "multipaxos")
APPLICATION = os.environ.get("PAXOS_APPLICATION", "bank")


def give_to_prometheus() -> None:
    """Its certificate, in a volume that nobody else has. It runs as another user."""
    for name in "ca.crt", "prometheus.crt", "prometheus.key":
        shutil.copyfile(ETC / "certs" / name, SCRAPER / name)
        (SCRAPER / name).chmod(0o644)


def main() -> int:
    """Prepare, unless it was done. Says what it did."""
    config = ETC / "cluster.yml"
    if config.exists():
        give_to_prometheus()  # it may have been renewed
        print(f"{config} is there: nothing to do")
        return 0
    lines = [f"cluster: {NAME}", f"engine: {ENGINE}", f"application: {APPLICATION}", "nodes:"]
    for node in range(1, NODES + 1):
        where = f"address: {PREFIX}.{10 + node}:7101, http: {PREFIX}.{10 + node}:7201"
        lines.append(f"  - {{id: {node}, {where}, data_dir: /var/lib/paxosnode/data}}")
    unfinished = config.with_suffix(".new")
    unfinished.write_text("\n".join(lines) + "\n", encoding="utf-8")
    made = load(unfinished)
    make_certificates(made, ["prometheus"])
    give_to_prometheus()
    for node in made.nodes:
        create(DATA / str(node.id) / "data", NAME, node.id)
    unfinished.rename(config)  # last: if anything fails before, the next start says what is in the way
    print(f"cluster {NAME} is prepared: {NODES} nodes at {PREFIX}.11 and up")
    return 0


if __name__ == "__main__":
    sys.exit(main())
