"""`paxosctl init`: create the directory from which Ansible deploys a cluster."""

import os
import shlex
import shutil
import stat
import sysconfig
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import click

from paxos_twisted.cli.command_line import fail
from paxos_twisted.cli.deployment_files import extend_gitignore, render_files
from paxos_twisted.common.extras import describe_installation
from paxos_twisted.common.output_file import NamedPath, replace_file

OVERRIDING_VARIABLES: Final = ("ANSIBLE_CONFIG", "ANSIBLE_INVENTORY")
"""With one of these set, `ansible-playbook` in the new directory would deploy to the hosts of another inventory."""


@click.command()
@click.argument("hosts", nargs=-1, required=True, metavar="HOST...")
@click.option("--user", required=True, metavar="USER", help="The user that logs in to the hosts with SSH.")
@click.option("--monitor", metavar="HOST", help="The host of Prometheus and Grafana. Default: the first node.")
@click.option(
    "--directory",
    type=NamedPath(is_directory=True),
    default=".",
    metavar="DIR",
    help="Where to create the files. Default: the current directory.",
)
@click.option("--name", default="lab", show_default=True, metavar="CLUSTER", help="The cluster's name.")
@click.option("--no-sudo", is_flag=True, help="Deploy without root, into the user's home directory.")
def init(hosts: tuple[str, ...], user: str, monitor: str | None, directory: Path, name: str, no_sudo: bool) -> None:
    """Create a deployment directory for Ansible.

    Each HOST is the name or IP address of one of 1, 3, 5, 7 or 9 nodes. The command writes an inventory, ansible.cfg,
    deploy.yml and failover_test.yml, and adds to .gitignore. It contacts no host and overwrites no file. The playbooks
    later keep the cluster's secrets, backups and reports in the same directory.
    """
    try:
        texts = render_files(hosts, monitor, user, name, use_sudo=not no_sudo)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    try:
        changes = _plan_changes(directory, texts)
        _prepare_directory(directory)
        for path, content in changes.items():
            verb = "Extended" if path.exists() else "Created"
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, content)
            click.echo(f"{verb} {path}")
    except OSError as error:
        fail(f"cannot create the deployment in {directory.absolute()}: {error}")
    if not changes:
        click.echo(f"{directory.absolute()} already has this deployment.")
    _print_next_steps(directory)


def _plan_changes(directory: Path, texts: Mapping[str, str]) -> dict[Path, bytes]:
    """Return the content of each file to write, or exit if an existing file is in the way."""
    gitignore = directory / ".gitignore"
    if gitignore.is_symlink():
        fail(f"{gitignore} is a symbolic link, which Git does not follow; replace it with a copy of its target")
    ignored = gitignore.read_bytes() if gitignore.exists() else b""
    extended = extend_gitignore(ignored)
    # This file comes first, so that an interrupted run leaves no deployment whose secrets Git would add.
    changes = {gitignore: extended} if extended != ignored else {}
    conflicts = []
    for name, text in texts.items():
        path = directory / name
        if not path.exists(follow_symlinks=False):
            changes[path] = text.encode()
        elif not path.is_file() or path.read_bytes().splitlines() != text.encode().splitlines():
            conflicts.append(f"{path} exists and has other content")
        conflicts += [
            f"{directory / parent} is not a directory"
            for parent in Path(name).parents
            if (directory / parent).exists(follow_symlinks=False) and not (directory / parent).is_dir()
        ]
    inventory = directory / "inventory"
    if inventory / "hosts.yml" in changes:
        # Ansible would merge another inventory's files with ours, and prefers group_vars/all/ to group_vars/all.yml.
        own = {directory / name for name in texts}
        conflicts += [
            f"{path} belongs to another inventory"
            for path in sorted(inventory.rglob("[!.]*"))
            if path not in own and path != inventory / "group_vars"
        ][:1]
    if conflicts:
        problems = "; ".join(dict.fromkeys(conflicts))
        fail(f"{problems}. Nothing was written. Edit the existing files, or choose another place with --directory.")
    return changes


def _prepare_directory(directory: Path) -> None:
    """Create the directory, and make sure that it is not world-writable, or Ansible would ignore its ansible.cfg."""
    directory.mkdir(mode=0o775, parents=True, exist_ok=True)
    status = directory.stat()
    if not status.st_mode & stat.S_IWOTH:
        return
    is_shared = status.st_mode & stat.S_ISVTX or status.st_uid != os.getuid()  # Others depend on one such as /tmp.
    if not is_shared:
        directory.chmod(stat.S_IMODE(status.st_mode) & ~stat.S_IWOTH)
    if directory.stat().st_mode & stat.S_IWOTH:  # A Windows drive under WSL ignores chmod.
        fail(
            f"every user can write to {directory.absolute()}, so Ansible would ignore an ansible.cfg there. "
            "Nothing was written. Choose a directory of your own with --directory."
        )
    click.echo(f"Removed other users' write permission from {directory.absolute()}, as Ansible requires.")


def _print_next_steps(directory: Path) -> None:
    click.echo()
    if find_spec("ansible") is None:
        click.echo(f"Ansible is not installed yet. To add it, {describe_installation('ansible')}\n")
    commands = []
    if directory.resolve() != Path.cwd():
        commands.append(f"cd {shlex.quote(str(directory.absolute()))}")
    if overriding := [name for name in OVERRIDING_VARIABLES if name in os.environ]:
        commands.append(f"unset {' '.join(overriding)}")
    playbook = _name_ansible_playbook()
    commands += [f"{playbook} deploy.yml", f"{playbook} failover_test.yml    # optional; it causes outages"]
    click.echo("To deploy the cluster and test it, run:\n")
    for command in commands:
        click.echo(f"    {command}")


def _name_ansible_playbook() -> str:
    """Return the command for the `ansible-playbook` of this environment, because no other finds the collection."""
    own = Path(sysconfig.get_path("scripts")) / "ansible-playbook"
    found = shutil.which(own.name)
    return own.name if found and Path(found).resolve() == own.resolve() else shlex.quote(str(own))
