#!/usr/bin/env python3
"""Initialize the volumes of a three-node cluster. The image installs this script as `paxos-init`.

The `ca` volume holds the original configuration and all keys. Every other volume receives only the files that its
container needs. Data directories are created on the first run only, so a node that loses its volume refuses to start
instead of forgetting its promises.
"""

import os
import tempfile
from pathlib import Path

import click
import yaml

from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.storage.directory import create, sync_directory
from paxos_twisted.storage.errors import StoreError

CLUSTER = "docker"
NODE_IDS = (1, 2, 3)


def write_file(path: Path, content: bytes, mode: int = 0o644) -> None:
    """Replace a file atomically, because a running container may be reading it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        file.write(content)
        os.fchmod(file.fileno(), mode)
        file.flush()
        sync_file(file.fileno())
    os.replace(file.name, path)
    sync_directory(path.parent)


def create_cluster(volumes: Path, prefix: str, engine: str, application: str) -> None:
    """Create the configuration, CA and data directories of a new cluster, or complete an interrupted attempt."""
    draft = volumes / "ca" / "cluster.new"
    if not draft.exists() and any(volumes.glob("node*/data")):
        raise click.ClickException(
            f"a node volume contains data, but {volumes}/ca has no cluster.yml; "
            "mount the cluster's CA volume, or remove all volumes to start over"
        )
    hosts = {node_id: f"{prefix}.{10 + node_id}" for node_id in NODE_IDS}
    nodes = [
        {"id": node_id, "address": f"{host}:7101", "http": f"{host}:7201", "data_dir": "data"}
        | ({"etcd": f"{host}:2379"} if application == "etcd" else {})
        for node_id, host in hosts.items()
    ]
    settings = {"cluster": CLUSTER, "engine": engine, "application": application, "nodes": nodes}
    write_file(draft, yaml.safe_dump(settings, sort_keys=False).encode())
    config = load(draft)
    ensure_certificates(config)
    for node in config.nodes:
        create(volumes / f"node{node.id}" / "data", CLUSTER, node.id)
    draft.rename(draft.with_suffix(".yml"))


def copy_credentials(config: Config, name: str, destination: Path, key_mode: int = 0o600) -> None:
    """Copy one certificate and its key, along with the CA certificate and the revocation list."""
    write_file(destination / f"{name}.key", (config.cert_dir / f"{name}.key").read_bytes(), key_mode)
    for source in (config.cert_dir / f"{name}.crt", config.cert_dir / "ca.crt", *config.cert_dir.glob("ca.revoked")):
        write_file(destination / source.name, source.read_bytes())


def distribute(config: Config, volumes: Path, prefix: str) -> None:
    """Write the configuration and credentials to the node, client and Prometheus volumes."""
    identities = {f"node{node.id}": f"node-{node.id}" for node in config.nodes} | {"client": OPERATOR}
    for volume, name in identities.items():
        write_file(volumes / volume / "cluster.yml", config.text.encode())
        copy_credentials(config, name, volumes / volume / "certs")

    # Prometheus runs under another UID and must be able to read its key.
    copy_credentials(config, "prometheus", volumes / "prometheus", key_mode=0o644)
    labels = {"cluster": config.shared.cluster}
    jobs = {
        "paxosnode": [
            {"targets": [str(node.http)], "labels": labels | {"node": str(node.id)}} for node in config.nodes
        ],
        "bankclient": [{"targets": [f"{prefix}.20:7299"], "labels": labels}],
    }
    for job, targets in jobs.items():
        write_file(volumes / "prometheus" / f"{job}.yml", yaml.safe_dump(targets).encode())


@click.command(context_settings={"show_default": True})
@click.option("--prefix", default="172.28.8", help="First three octets of the subnet. Nodes use .11, .12 and .13.")
@click.option("--engine", default="multipaxos", help="Replication engine of a new cluster.")
@click.option("--application", default="bank", help="Application of a new cluster.")
@click.option("--volumes", default="/volumes", type=UserPath(), help="Parent directory of the volumes.")
def main(prefix: str, engine: str, application: str, volumes: Path) -> None:
    """Create a three-node cluster, or refresh the configuration and certificates of an existing one."""
    config_path = volumes / "ca" / "cluster.yml"
    is_new = not config_path.exists()
    try:
        if is_new:
            create_cluster(volumes, prefix, engine, application)
        config = load(config_path)
        addresses = ", ".join(node.address.host for node in config.nodes)
        if not addresses.startswith(f"{prefix}."):
            raise click.ClickException(
                f"the existing cluster uses {addresses}, but the prefix is {prefix}; "
                "use the original prefix, or remove all volumes to start over"
            )
        if changes := ensure_certificates(config, ["prometheus"], may_create_ca=False).describe():
            click.echo(changes)
        distribute(config, volumes, prefix)
    except (ConfigError, IdentityError, StoreError, OSError) as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"{'Created a' if is_new else 'Refreshed the existing'} cluster with nodes at {addresses}.")


if __name__ == "__main__":
    main()
