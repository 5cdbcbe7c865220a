"""Jinja filters that locate the project's files and a deployment's files on the controller."""

import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, TypedDict

import platformdirs
from ansible_collections.paxos.twisted.plugins.plugin_utils import project

from paxos_twisted.common.bundle import GUIDES_DIR, RESOURCE_DIR

HIDDEN_DIR: Final = ".paxos"
"""The default directory beside an inventory. In an inventory directory, Ansible would parse a visible one."""

KEPT_KINDS: Final = ("secrets", "backups")
"""The files of a deployment that later runs need."""


class Deployment(TypedDict):
    """The default locations of a deployment's files."""

    base: str  # Where the relative paths in variables start.
    secrets: str
    backups: str
    reports: str
    hidden: str  # The directory that must hide itself from Git, or "".
    moves: dict[str, str]  # For each of `KEPT_KINDS` that is in another default location, the command that moves it.


def project_path(name: str) -> str:
    """Return one of the project's directories, by its name."""
    cache = platformdirs.user_cache_path("paxos-twisted") if project.IS_INSTALLED else project.COLLECTION_DIR / ".build"
    paths = {"root": project.PROJECT_DIR, "collection": project.COLLECTION_DIR, "guides": GUIDES_DIR, "cache": cache}
    return str(paths[name])


def is_source_tree(directory: str) -> bool:
    """Return whether a release can be built from a directory."""
    return project.is_source_tree(Path(directory))


def resource_path(source_dir: str, path: str) -> str:
    """Return a file or directory of `cluster_source`. That may hold only the Python packages; ours is the fallback."""
    is_own = is_source_tree(source_dir) and Path(source_dir, path).exists()
    return str(Path(source_dir if is_own else RESOURCE_DIR, path))


def locate_deployment(inventory_dir: str, deployment_dir: str, playbook_dir: str, cluster: str) -> Deployment:
    """Return the default locations of a deployment's files.

    They must not depend on how the inventory is named on the command line, or else a cluster could get a second CA.

    Args:
        inventory_dir: The directory of the inventory.
        deployment_dir: The value of cluster_deployment_dir, which may be empty.
        playbook_dir: The directory of the running playbook, which may be the user's own.
        cluster: The name of the cluster.
    """
    inventory = Path(inventory_dir).resolve()
    home_clone = next(filter(_is_clone, inventory.parents), None)
    clone = home_clone or (None if project.IS_INSTALLED else project.PROJECT_DIR)
    name = f"{Path(inventory_dir).name}-{cluster}"
    in_clone = {"secrets": clone / "ansible/.secrets" / name, "backups": clone / "backups" / name} if clone else {}
    beside_inventory = {kind: inventory / HIDDEN_DIR / kind / cluster for kind in KEPT_KINDS}

    if deployment_dir:
        root = (inventory / Path(deployment_dir).expanduser()).resolve()
        base = root
        paths = {kind: root / kind / cluster for kind in KEPT_KINDS}
    else:
        root = home_clone or inventory / HIDDEN_DIR
        default_base = clone / "ansible" if clone else inventory
        base = default_base if _is_collection_playbook_dir(playbook_dir) else Path(playbook_dir)
        paths = dict(in_clone if home_clone else beside_inventory)

    strays = {
        kind: old
        for kind, old in [*in_clone.items(), *beside_inventory.items()]
        if _has_files(old) and not _has_files(paths[kind])
    }
    moves = {kind: _describe_move(old, paths[kind]) for kind, old in strays.items()}
    # Many deployment directories have an inventory of the same name, so those in a clone may be another cluster's.
    if not deployment_dir:
        paths |= strays
    return {
        "base": str(base),
        "secrets": str(paths["secrets"]),
        "backups": str(paths["backups"]),
        "reports": str(root / "reports"),
        "hidden": "" if deployment_dir or home_clone else str(root),
        "moves": moves,
    }


def _is_clone(directory: Path) -> bool:
    return project.is_source_tree(directory) and (directory / "ansible/roles/paxosnode").is_dir()


def _is_collection_playbook_dir(directory: str) -> bool:
    path = Path(directory).resolve()
    return path == project.COLLECTION_DIR or path.parts[-4:] == ("ansible_collections", "paxos", "twisted", "playbooks")


def _has_files(directory: Path) -> bool:
    return directory.is_dir() and any(directory.iterdir())


def _describe_move(old: Path, new: Path) -> str:
    # If the destination existed, mv would put the directory into it.
    make_room = ["rmdir", str(new)] if new.is_dir() else ["mkdir", "-p", str(new.parent)]
    return f"{shlex.join(make_room)} && {shlex.join(['mv', str(old), str(new)])}"


def needs_gitignore(directory: str) -> bool:
    """Return whether the `hidden` directory of a deployment lacks its .gitignore, and could be written to at all."""
    path = Path(directory)
    return (
        bool(directory)
        and not (path / ".gitignore").exists()
        and os.access(path if path.exists() else path.parent, os.W_OK)
    )


def installed_path_problems(paths: Iterable[str], base_dir: str) -> list[str]:
    """Report the paths that lie among the installed packages, where a new environment would lose them."""
    resolved = (Path(base_dir, Path(text).expanduser()).resolve() for text in paths if text)
    inside = [path for path in resolved if project.IS_INSTALLED and path.is_relative_to(project.PROJECT_DIR)]
    return [f"{path} is inside the installed package, which is where playbook_dir points" for path in inside]


def find_other_clone(path: str) -> str:
    """Return the clone that has this playbook directory or role, unless the collection in use belongs to it, or ""."""
    directory = Path(path).resolve()
    ansible_dir = directory.parent.parent if directory.parent.name == "roles" else directory
    is_other = ansible_dir.name == "ansible" and ansible_dir != project.COLLECTION_DIR and _is_clone(ansible_dir.parent)
    return str(ansible_dir.parent) if is_other else ""


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (
            project_path,
            is_source_tree,
            resource_path,
            locate_deployment,
            needs_gitignore,
            installed_path_problems,
            find_other_clone,
        )
        return {function.__name__: function for function in functions}
