"""`paxosctl cert`: list, issue and renew TLS certificates."""

import datetime as dt
from typing import Final

import click
from rich import box
from rich.table import Column, Table

from paxos_twisted.cli.command_line import EXIT_CODES_HELP, GlobalOptions, fail, pass_options, print_json
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.time_format import format_time
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import Config
from paxos_twisted.security.certificates import CA_NAME, IdentityError
from paxos_twisted.security.credential_files import locate_credentials
lazy from paxos_twisted.security.ca import check_key_pairs, list_certificates

ANSIBLE_MARK: Final = "written by ansible/deploy.yml"
"""Part of the first line of every configuration that the playbooks write."""


@click.group("cert", epilog=EXIT_CODES_HELP)
def cert_group() -> None:
    """List, issue and renew TLS certificates.

    Certificates are stored in the `certs` directory next to the configuration. Issuing them requires its ca.key.
    Nodes reload changed files within seconds, without a restart. For a cluster that was deployed with Ansible, use
    cluster_services and renew.yml instead.
    """


@cert_group.command("list")
@pass_options
def list_command(options: GlobalOptions) -> None:
    """List certificates with their subjects and expiry dates."""
    _print_certificates(options)


@cert_group.command("issue")
@click.argument("users", nargs=-1, metavar="[USER]...")
@click.option("--new-ca", is_flag=True, help="First create the CA, for a cluster that has none.")
@pass_options
def issue_command(options: GlobalOptions, users: tuple[str, ...], new_ca: bool) -> None:
    """Issue certificates that are missing or out of date.

    Covers the configured nodes, the operator and each USER. A user needs ca.crt, USER.crt and USER.key.

    A certificate is out of date if it expires soon, or lacks an address of its node.
    """
    _issue(options, users, new_ca=new_ca)


@cert_group.command("renew")
@click.argument("users", nargs=-1, metavar="[USER]...")
@pass_options
def renew_command(options: GlobalOptions, users: tuple[str, ...]) -> None:
    """Reissue all certificates except the CA's.

    This always covers the configured nodes and every user in the directory. A USER who has no certificate gets one.
    """
    _issue(options, users, reissue=True)


def _issue(options: GlobalOptions, users: tuple[str, ...], *, reissue: bool = False, new_ca: bool = False) -> None:
    config = options.config()
    ca_file = locate_credentials(config.cert_dir) / f"{CA_NAME}.crt"
    if is_managed_by_ansible(config) and not ca_file.with_suffix(".key").exists():
        fail(
            "this cluster was deployed with Ansible, and only the playbooks use its CA key. To get a certificate for "
            "a user or a service, add its name to cluster_services in the inventory, and run deploy.yml. To renew the "
            "certificates, run renew.yml. See `paxosctl guide security certificates-for-services`"
        )
    if new_ca and ca_file.exists():
        fail(f"{ca_file} already exists. Omit --new-ca, or see `paxosctl guide security replace-the-ca`")
    try:
        issued = ensure_certificates(config, users, renew=reissue, may_create_ca=new_ca)
        if new_ca:
            click.echo(f"created a new CA in {config.cert_dir}", err=True)
        if changes := issued.describe():
            click.echo(changes, err=True)
        check_key_pairs(config.cert_dir)
    except (IdentityError, OSError, ValueError) as error:
        fail(str(error))
    if not changes:
        click.echo("nothing to do", err=True)
    _print_certificates(options)


def is_managed_by_ansible(config: Config) -> bool:
    """Return whether the playbooks wrote the configuration."""
    return ANSIBLE_MARK in config.text.partition("\n")[0]


def _print_certificates(options: GlobalOptions) -> None:
    config = options.config()
    try:
        certificates = list_certificates(locate_credentials(config.cert_dir))
    except (IdentityError, OSError, ValueError) as error:
        fail(str(error))
    if not certificates:
        fail(f"no certificates found in {config.cert_dir}; copy yours from the host that has the CA key")
    if options.is_json:
        print_json(
            [
                {"name": certificate.name, "uri": certificate.uri, "expires": certificate.expires_at}
                for certificate in certificates
            ]
        )
        return
    table = Table("file", "subject", Column("expires", no_wrap=True), "", box=box.SIMPLE_HEAD, pad_edge=False)
    for certificate in certificates:
        remaining = certificate.expires_at - dt.datetime.now(dt.UTC)
        cluster, *principal = certificate.uri.removeprefix("spiffe://").split("/")
        subject = " ".join(principal) or f"cluster {cluster}"
        table.add_row(
            f"{certificate.name}.crt",
            subject,
            format_time(certificate.expires_at.timestamp() * 1000),
            "" if remaining.days >= 30 else "soon",
        )
    print_table(table)
