"""`paxosctl user` and `paxosctl audit`: user management and the audit log."""

import re
import secrets
import time
from collections.abc import Iterable
from operator import itemgetter
from pathlib import Path
from typing import Any

import click
from rich import box
from rich.table import Table

from paxos_twisted.admin.admin_client import NodeError, describe_errors, query_all
from paxos_twisted.cli.command_line import (
    EXIT_CODES_HELP,
    EXIT_UNKNOWN,
    GlobalOptions,
    fail,
    pass_options,
    post_to_any_node,
    print_json,
)
from paxos_twisted.cli.revocations import read_recent_issue_times
from paxos_twisted.cli.tables import print_table
from paxos_twisted.common.limits import PASSWORD_CHARACTERS_MIN, STATE_QUOTA_MIB_MAX
from paxos_twisted.common.output_file import replace_file
from paxos_twisted.common.principal import NODE
from paxos_twisted.common.time_format import format_time
from paxos_twisted.config.config import Config
from paxos_twisted.security.certificates import DAY_S, IdentityError
from paxos_twisted.security.credential_files import REVOCATION_FILE, locate_credentials, read_revoked_nodes
from paxos_twisted.security.password_prompt import prompt_password
from paxos_twisted.statemachine.known_permissions import UNKNOWN_PERMISSION
from paxos_twisted.statemachine.users import TOKENS_MAX, hash_token
lazy from paxos_twisted.security.password import derive_token, normalize_password


class DaysType(click.ParamType[int]):
    """A Click parameter type for a number of days, such as 90d."""

    name = "days"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the number of days."""
        if not (match := re.fullmatch(r"([1-9]\d{0,4})d", value)):
            self.fail(f"expected a number of days such as 90d, got {value!r}", param, ctx)
        return int(match[1])


def _prompt_password_token(options: GlobalOptions, config: Config, name: str) -> str:
    """Prompt for a new password and return the token derived from it."""
    caller = options.caller(config)
    if caller is None:
        fail("passwords are not used when TLS is disabled (security: plaintext)")
    try:
        identity = caller.get()
    except NodeError as error:
        fail(str(error))
    password = prompt_password("New password")
    if normalize_password(prompt_password("Repeat for confirmation")) != normalize_password(password):
        fail("the two passwords differ; nothing was changed")
    if len(normalize_password(password)) < PASSWORD_CHARACTERS_MIN:
        fail(f"the password must have at least {PASSWORD_CHARACTERS_MIN} characters")
    return derive_token(identity.credentials.principal.cluster, name, password)


@click.group("user", epilog=EXIT_CODES_HELP)
def user_group() -> None:
    """Manage users, permissions and credentials.

    A user authenticates with a certificate (paxosctl cert issue NAME), a password or a token. The built-in operator
    has all permissions.
    """


@user_group.command("list")
@pass_options
def list_users(options: GlobalOptions) -> None:
    """List users with their permissions and quota usage."""
    users = _fetch_users(options, options.config())
    if options.is_json:
        print_json(users)
        return
    table = Table("user", "permissions", "quota usage", box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_row("operator", "all")
    for user in users:
        usage = f"{user['bytes'] / 2**20:.0f} of {user['quota_bytes'] / 2**20:.0f} MiB"
        table.add_row(user["name"], ", ".join(user["permissions"]), usage)
    print_table(table)


@user_group.command("add")
@click.argument("name")
@click.option(
    "--permission", "permissions", multiple=True, metavar="PERMISSION", help="Permission to grant. May be repeated."
)
@pass_options
def add_user(options: GlobalOptions, name: str, permissions: tuple[str, ...]) -> None:
    """Create a user, or replace a user's permissions.

    Permissions that the cluster and its application do not know are refused.
    """
    if "" in permissions:
        raise click.UsageError("--permission must not be empty. Example: --permission 'account 17'")
    config = options.config()
    previous = _find_user(options, config, name)
    _change_user(options, config, "set", name, {"permissions": permissions})
    granted = _format_permissions(permissions)
    if previous is None:
        click.echo(f"created user {name} with {granted}", err=True)
    elif set(previous["permissions"]) == set(permissions):
        click.echo(f"user {name} already has {granted}; nothing has changed", err=True)
    else:
        replaced = _format_permissions(previous["permissions"])
        click.echo(f"replaced the permissions of {name}: now {granted}, previously {replaced}", err=True)


@user_group.command("passwd", context_settings={"allow_extra_args": True})
@click.argument("name")
@pass_options
def set_password(options: GlobalOptions, name: str) -> None:
    """Set a user's password, for use with a client's --user option."""
    if click.get_current_context().args:  # Click's own error would quote them.
        raise click.UsageError("expected only a user name; the command prompts for the password")
    config = options.config()
    token = _prompt_password_token(options, config, name)
    _change_user(options, config, "password", name, {"token_hash": hash_token(token)})
    click.echo(f"set the password of {name}, which replaces any earlier one", err=True)


@user_group.command("token")
@click.argument("name")
@click.option("--ttl", "days", type=DaysType(), default="90d", show_default=True, help="Token lifetime, such as 90d.")
@pass_options
def create_token(options: GlobalOptions, name: str, days: int) -> None:
    """Create and print an access token for a user."""
    token = f"{name}:{secrets.token_urlsafe(32)}"
    expiry_ms = int(time.time() + days * DAY_S) * 1000
    fields = {"expires_ms": expiry_ms, "token_hash": hash_token(token)}
    response = _change_user(options, options.config(), "token", name, fields)
    click.echo(token)
    if (displaced_ms := response.get("displaced_expires_ms", 0)) > time.time() * 1000:
        expiry = format_time(displaced_ms)
        click.echo(
            f"a user can have {TOKENS_MAX} tokens; revoked the one that would have expired on {expiry}", err=True
        )


@user_group.command("set-quota")
@click.argument("name")
@click.option(
    "--mib", type=click.IntRange(1, STATE_QUOTA_MIB_MAX), help="Quota in MiB. Default: half of state_quota_mib."
)
@pass_options
def set_quota(options: GlobalOptions, name: str, mib: int | None) -> None:
    """Limit a user's share of the application state."""
    config = options.config()
    previous = _find_user(options, config, name)
    _change_user(options, config, "quota", name, {"quota_bytes": (mib or 0) * 2**20})
    quota = "the default" if mib is None else f"{mib} MiB"
    suffix = "" if previous is None else f", previously {previous['quota_bytes'] / 2**20:.0f} MiB"
    click.echo(f"the quota of {name} is now {quota}{suffix}", err=True)


@user_group.command("revoke-credentials")
@click.argument("name")
@pass_options
def revoke_credentials(options: GlobalOptions, name: str) -> None:
    """Revoke a user's credentials and close their connections.

    NAME may also be a removed node, such as node-4, to revoke its certificate.
    """
    config = options.config()
    _change_user(options, config, "revoke", name, _revocation_fields(config, name))
    if name.startswith(f"{NODE}-"):
        click.echo(f"revoked the certificate of {name}", err=True)
        _append_revocation(locate_credentials(config.cert_dir) / REVOCATION_FILE, name)
    else:
        click.echo(f"revoked all certificates, tokens and passwords of {name}", err=True)


@user_group.command("delete")
@click.argument("name")
@pass_options
def delete_user(options: GlobalOptions, name: str) -> None:
    """Delete a user and revoke their credentials."""
    config = options.config()
    previous = _find_user(options, config, name)
    _change_user(options, config, "delete", name, _revocation_fields(config, name))
    if previous is None:
        click.echo(f"user {name} was already deleted", err=True)
    else:
        permissions = _format_permissions(previous["permissions"])
        click.echo(f"deleted user {name}, who had {permissions}, and revoked their credentials", err=True)


def _fetch_users(options: GlobalOptions, config: Config) -> list[dict[str, Any]]:
    return list(post_to_any_node(list(options.apis(config).values()), "users", {})["users"])


def _find_user(options: GlobalOptions, config: Config, name: str) -> dict[str, Any] | None:
    return next((user for user in _fetch_users(options, config) if user["name"] == name), None)


def _format_permissions(permissions: Iterable[str]) -> str:
    return ", ".join(map(repr, permissions)) or "no permissions"


def _revocation_fields(config: Config, name: str) -> dict[str, Any]:
    return {"issued_ms": read_recent_issue_times(config, name), "caller_ms": int(time.time() * 1000)}


def _change_user(options: GlobalOptions, config: Config, kind: str, name: str, fields: dict[str, Any]) -> Any:
    def quote_permission(error: NodeError) -> str:
        """Replace the position of an unknown permission, which is all that a node reveals, with its text."""
        return UNKNOWN_PERMISSION.sub(
            lambda match: f"permission {fields['permissions'][int(match[1]) - 1]!r} is unknown", str(error), count=1
        )

    apis = options.apis(config)
    # A compromised node could falsely acknowledge its own revocation.
    others = [api for api in apis.values() if name != f"{NODE}-{api.node}"]
    request = {"kind": kind, "name": name, "permissions": (), **fields}
    return post_to_any_node(others or list(apis.values()), "users", request, quote_permission)


@click.command(epilog=EXIT_CODES_HELP)
@pass_options
def audit(options: GlobalOptions) -> None:
    """Show the audit log of admin requests.

    Each node stores the last 1000 requests that it executed. Rejected requests are kept only until the node stops.
    """
    responses = query_all(options.apis(options.config()).values(), lambda api: api.post("audit", {}))
    entries = [
        {"node": node, **entry}
        for node, response in responses.items()
        if not isinstance(response, NodeError)
        for entry in response["entries"]
    ]
    entries.sort(key=itemgetter("time_ms"))
    if options.is_json:
        print_json(entries)
    else:
        for entry in entries:  # A table would leave a request only a few columns of the terminal.
            origin = f"node {entry['node']}  {entry['user']} from {entry['address']}"
            click.echo(f"{format_time(entry['time_ms'])}  {origin}  {entry['request']}: {entry['outcome']}")
    if errors := describe_errors(responses):
        fail(errors, EXIT_UNKNOWN)


def _append_revocation(file: Path, node: str) -> None:
    """Add a node to the revocation file.

    Running clients learn of the revocation from the nodes, but new clients must know it before they connect.
    """
    try:
        revoked = {f"{NODE}-{number}" for number in read_revoked_nodes(file.parent)} | {node}
        replace_file(file, "".join(f"{name}\n" for name in sorted(revoked)).encode())
        file.chmod(0o644)
    except IdentityError as error:
        fail(f"the cluster now rejects {node}, but {error}")
    except OSError as error:
        fail(f"the cluster now rejects {node}, but {file} cannot be written: {error.strerror}")
    click.echo(f"Distribute {file} to every host that has ca.crt, so that clients also reject {node}.", err=True)
