"""`python -m prometheus.targets cluster.yml > targets/paxosnode.yml`: where Prometheus finds the nodes of a cluster.

The configuration of Prometheus is the same everywhere; what differs stands in the folder `targets` next to it, and
Prometheus reads a changed file by itself. Each target carries the labels `cluster` and `node`, which rules and
dashboards rely on. `paxosctl targets` writes the same, and follows changes of members.
"""

import sys
from pathlib import Path

import click

from paxos_twisted.config.config import Config, ConfigError, load
from paxos_twisted.ctl.targets import pages_of, targets_text


def targets(config: Config) -> str:
    """The targets of a cluster's nodes, as a file for `file_sd_configs`. Nodes without HTTP are left out."""
    return targets_text(config.shared.cluster, pages_of(config))


@click.command(help=(__doc__ or "").partition("\n")[0])
@click.argument("path", metavar="CLUSTER.YML", type=click.Path(path_type=Path))
def main(path: Path) -> None:
    """Print the targets of the cluster that the file describes."""
    try:
        click.echo(targets(load(path)), nl=False)
    except ConfigError as error:
        click.echo(str(error), err=True)
        sys.exit(2)


if __name__ == "__main__":
    main()
