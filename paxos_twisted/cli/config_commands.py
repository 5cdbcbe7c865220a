"""paxosctl config: what is done before a cluster runs."""

from pathlib import Path

import click

from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.cli.command_line import (
    Settings,
    exit_with_problems,
    fail,
    print_json,
    with_settings,
)
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.config.config import Config, ConfigError, load, make_config, parse
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.security.identity import FOLDER, IdentityError


@click.group("config")
def config_group() -> None:
    """Make and check configurations."""


@config_group.command("check")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--as", "place", type=click.Path(path_type=Path), help="Resolve relative paths as if the file were here.")
@click.option("--effective", is_flag=True, help="Print the configuration with all defaults.")
@with_settings
def check(settings: Settings, file: Path, place: Path | None, effective: bool) -> None:
    """Check a configuration, and name all mistakes."""
    try:
        config = load(file) if place is None else parse(file.read_text(encoding="utf-8"), str(place))
    except (OSError, UnicodeDecodeError) as error:
        exit_with_problems(ConfigError([f"{file}: cannot be read: {error}"]))
    except ConfigError as error:
        if settings.is_json:
            print_json({"file": str(file), "ok": False, "problems": list(error.problems)})
        exit_with_problems(error)
    for warning in config.warnings:
        click.echo(f"warning: {warning}", err=True)
    if settings.is_json:
        print_json({"file": str(file), "ok": True, "digest": config.shared.digest(), "warnings": config.warnings})
    else:
        click.echo(config.effective() if effective else _summary(file, config), nl=not effective)


def _summary(file: Path, config: Config) -> str:
    count = len(config.nodes)
    return (
        f"{file}: ok: {count} nodes of cluster {config.shared.cluster}, {(count - 1) // 2} of them may fail "
        f"({config.shared.engine}, {config.shared.application}, profile {config.profile}, "
        f"digest {config.shared.digest()[:8]})"
    )


@config_group.command("make")
@click.option("-f", "f", type=click.IntRange(1, (NODES_MAX - 1) // 2), help="Nodes that may fail, of 2f+1. Default: 1.")
@click.option("--cluster", default="local", show_default=True, help="Name of the cluster.")
@click.option("--engine", type=click.Choice(list(ENGINES)), default="multipaxos", show_default=True)
@application_option
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option("--base-port", type=click.IntRange(1, 65_000), default=7300, show_default=True, help="Node i: this + i.")
@click.option(
    "--hosts", metavar="HOST,…", default="127.0.0.1", show_default=True, help="Addresses of the nodes, or one for all."
)
@click.option("--data", default="data", show_default=True, help="Folder of the data directories.")
@click.option("--out", type=click.Path(path_type=Path), help="Write it to this file.")
def make(
    f: int | None,
    cluster: str,
    engine: str,
    application: str,
    profile: str,
    base_port: int,
    hosts: str,
    data: str,
    out: Path | None,
) -> None:
    """Make the configuration of a new cluster.

    Without --out it is printed. With --out it is written to a file, with certificates beside it.
    """
    machines = [host.strip().removeprefix("[").removesuffix("]") for host in hosts.split(",")]
    count = 2 * f + 1 if f else len(machines) if len(machines) > 1 else 3
    if len(machines) not in (1, count):
        raise click.UsageError(f"-f {f} makes {count} nodes, and --hosts names {len(machines)} machines")

    text = make_config(
        (count - 1) // 2,
        base_port,
        data,
        cluster=cluster,
        engine=engine,
        application=application,
        profile=profile,
        hosts=machines,
        nodes=count,
    )
    try:
        parse(text, str(out or "cluster.yml"))
    except ConfigError as error:
        exit_with_problems(error)
    if out is None:
        click.echo(text, nl=False)
        return
    try:
        out.parent.mkdir(parents=True, exist_ok=True)
        with out.open("x", encoding="utf-8") as file:
            file.write(text)
        make_certificates(load(out))
    except FileExistsError:
        fail(f"{out} exists; it is left as it is")
    except OSError as error:
        fail(f"{error.filename}: {error.strerror}")
    except IdentityError as error:
        fail(str(error))
    click.echo(f"{out}: {count} nodes; their certificates are in {out.parent / FOLDER}")
    click.echo(f"Now start each node, with its id: paxosnode --config {out} --node-id 1 --first-start", err=True)
