"""`paxosctl config`: generate and validate cluster configurations."""

import os
from pathlib import Path

import click

from paxos_twisted.apps.cli_option import application_option
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import (
    GlobalOptions,
    exit_with_problems,
    fail,
    pass_options,
    print_json,
)
from paxos_twisted.cli.engine_option import new_engine_option
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.output_file import STANDARD_STREAM, replace_file
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import Config, ConfigError, load, make_config, parse
from paxos_twisted.config.discovery import CONFIG_FILENAME
from paxos_twisted.config.effective import render_effective
from paxos_twisted.config.render import ServiceKeys, convert_for_file, is_lab_auction
from paxos_twisted.security.certificates import CA_NAME, IdentityError
from paxos_twisted.security.credential_files import CERT_DIR_NAME
from paxos_twisted.statemachine.applications.versions import get_installed_versions


@click.group("config")
def config_group() -> None:
    """Generate and validate configuration files."""


@config_group.command("check")
@click.argument("file", type=UserPath())
@click.option("--as", "as_path", type=UserPath(), help="Resolve relative paths as if the file were here.")
@click.option("--effective", is_flag=True, help="Print the configuration with all defaults.")
@pass_options
def check(options: GlobalOptions, file: Path, as_path: Path | None, effective: bool) -> None:
    """Validate a configuration file and report all errors."""
    try:
        config = load(file, as_path)
    except ConfigError as error:
        if options.is_json:
            print_json({"file": str(file), "ok": False, "problems": list(error.problems)})
        exit_with_problems(error)
    for warning in config.warnings:
        click.echo(f"warning: {warning}", err=True)
    if options.is_json:
        print_json({"file": str(file), "ok": True, "digest": config.shared.digest(), "warnings": config.warnings})
    else:
        click.echo(render_effective(config) if effective else _format_summary(file, config), nl=not effective)


def _format_summary(file: Path, config: Config) -> str:
    count = len(config.nodes)
    return (
        f"{file}: ok: {count} nodes in cluster {config.shared.cluster}, failure tolerance "
        f"{config.shared.count_tolerated_failures(count)} "
        f"({config.shared.engine}, {config.shared.application}, profile {config.profile}, "
        f"digest {config.shared.digest()[:8]})"
    )


def _reject_test_option(_context: click.Context, _option: click.Parameter, value: str | None) -> None:
    """Redirect users of the chat assignment, whose generator has these options."""
    if value is not None:
        raise click.UsageError(
            "-loss and -timeout are not stored in the configuration; pass -loss to paxosnode and both to chatclient, "
            "or pass both to `paxoscluster chat`"
        )


@config_group.command("generate")
@click.option(
    "-f", "f", type=click.IntRange(1, (NODES_MAX - 1) // 2), help="Failures to tolerate, using 2f+1 nodes. Default: 1."
)
@click.option("--cluster", default="local", show_default=True, help="Name of the cluster.")
@new_engine_option
@application_option
@click.option("--profile", type=click.Choice(["default", "lab"]), default="default", show_default=True)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65_000),
    default=7300,
    show_default=True,
    help="Node i listens on this port plus i.",
)
@click.option(
    "--hosts",
    metavar="HOST,…",
    default="127.0.0.1",
    show_default=True,
    help="One host per node, or a single host for all nodes.",
)
@click.option("--data", default="data", show_default=True, help="Parent directory of the data directories.")
@click.option("-c", "--out", type=UserPath(), help="Output file. Default: standard output.")
@click.option("-loss", "-timeout", hidden=True, expose_value=False, callback=_reject_test_option)
def generate(  # noqa: PLR0913 - one parameter per option
    f: int | None,
    cluster: str,
    engine: str | None,
    application: str,
    profile: str,
    base_port: int,
    hosts: str,
    data: str,
    out: Path | None,
) -> None:
    """Generate the configuration for a new cluster.

    With --out, also issues certificates in a directory next to the file. An auction with the lab profile starts with
    one node, which `paxoscluster auction-server` can add to.
    """
    if out == STANDARD_STREAM:
        out = None
    host_names = [host.strip().removeprefix("[").removesuffix("]") for host in hosts.split(",")]
    keys = ServiceKeys(engine=engine, application=application, profile=profile)
    if f:
        count = 2 * f + 1
    elif len(host_names) > 1 or is_lab_auction(keys):
        count = len(host_names)
    else:
        count = 3
    if len(host_names) not in (1, count):
        raise click.UsageError(f"-f {f} requires {count} nodes, but --hosts lists {len(host_names)} hosts")

    text = make_config(base_port=base_port, directory=data, cluster=cluster, hosts=host_names, nodes=count, **keys)
    try:
        config = parse(text, str(out or "cluster.yml"))
    except ConfigError as error:
        exit_with_problems(error)
    installed = get_installed_versions(APPLICATIONS[config.shared.application].state_machine())
    if obstacle := installed.describe_obstacle(installed.newest.number, installed.newest.number, LATEST_FORMAT):
        fail(obstacle)
    if out is None:
        click.echo(text, nl=False)
        return
    if os.path.lexists(out):
        fail(f"{out} already exists; not overwriting it")
    try:
        out.parent.mkdir(parents=True, exist_ok=True)
        # The file comes last, so that the command can be repeated after any failure.
        issued = ensure_certificates(config)
        replace_file(out, convert_for_file(text, out).encode())
    except OSError as error:
        fail(f"{error.filename or out}: {error.strerror}")
    except IdentityError as error:
        fail(str(error))
    if CA_NAME not in issued.new:
        click.echo(f"using the existing CA in {config.cert_dir}\n{issued.describe()}".rstrip(), err=True)
    nodes = "1 node" if count == 1 else f"{count} nodes"
    click.echo(f"{out}: {nodes}; the certificates are in {out.parent / CERT_DIR_NAME}")
    if count == 1 and out.name == CONFIG_FILENAME:
        click.echo(f"Start every server with: paxoscluster auction-server --dir {out.parent}", err=True)
    else:
        click.echo(f"Start each node with its own ID: paxosnode --config {out} --node-id 1 --init", err=True)
