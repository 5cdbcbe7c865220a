"""`paxosctl cert`: list, issue and renew TLS certificates."""

import datetime as dt

import click
from rich import box
from rich.console import Console
from rich.table import Table

from paxos_twisted.cli.command_line import EXIT_CODES_HELP, GlobalOptions, fail, pass_options, print_json
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.security.identity import IdentityError, format_date


@click.group("cert", epilog=EXIT_CODES_HELP)
def cert_group() -> None:
    """List, issue and renew TLS certificates.

    Certificates are stored in the `certs` directory next to the configuration. Issuing them requires its ca.key.
    Nodes reload changed files within seconds, without a restart.
    """


@cert_group.command("list")
@pass_options
def list_command(options: GlobalOptions) -> None:
    """List certificates with their subjects and expiry dates."""
    _print_certificates(options)


@cert_group.command("issue")
@click.argument("users", nargs=-1, metavar="[USER]...")
@pass_options
def issue_command(options: GlobalOptions, users: tuple[str, ...]) -> None:
    """Issue certificates that are missing or out of date.

    Covers the configured nodes, the operator and each USER. A user needs ca.crt, USER.crt and USER.key.

    A certificate is out of date if it expires soon, or lacks an address of its node.
    """
    _issue(options, users, reissue=False)


@cert_group.command("renew")
@click.argument("users", nargs=-1, metavar="[USER]...")
@pass_options
def renew_command(options: GlobalOptions, users: tuple[str, ...]) -> None:
    """Reissue all certificates except the CA's."""
    _issue(options, users, reissue=True)


def _issue(options: GlobalOptions, users: tuple[str, ...], *, reissue: bool) -> None:
    try:
        issued_names = ensure_certificates(options.config(), users, renew=reissue)
    except (IdentityError, OSError, ValueError) as error:
        fail(str(error))
    click.echo(f"issued: {', '.join(issued_names)}" if issued_names else "nothing to do", err=True)
    _print_certificates(options)


def _print_certificates(options: GlobalOptions) -> None:
    from paxos_twisted.security.ca import list_certificates  # noqa: PLC0415 - cryptography is slow to import

    config = options.config()
    try:
        certificates = list_certificates(config.cert_dir)
    except (IdentityError, OSError, ValueError) as error:
        fail(str(error))
    if not certificates:
        fail(f"no certificates found in {config.cert_dir}; run: paxosctl cert issue")
    if options.is_json:
        print_json(
            [
                {"name": certificate.name, "uri": certificate.uri, "expires": certificate.expires_at}
                for certificate in certificates
            ]
        )
        return
    table = Table("file", "subject", "expires", "", box=box.SIMPLE_HEAD, pad_edge=False)
    for certificate in certificates:
        remaining = certificate.expires_at - dt.datetime.now(dt.UTC)
        cluster, *principal = certificate.uri.removeprefix("spiffe://").split("/")
        subject = " ".join(principal) or f"cluster {cluster}"
        table.add_row(
            f"{certificate.name}.crt",
            subject,
            format_date(certificate.expires_at.timestamp()),
            "" if remaining.days >= 30 else "soon",
        )
    Console(markup=False, highlight=False).print(table)
