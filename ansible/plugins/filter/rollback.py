"""Jinja filters that keep an outdated controller from undoing what another operator has deployed.

Ansible makes the hosts equal to the controller, so the last operator to run a playbook wins. With an old copy of the
secrets, that reinstalls a revoked certificate. These filters compare the three things that have an order: certificates,
revocations and releases. Each returns the differences in which a host is ahead of the controller.
"""

import re
import subprocess
import time
import tomllib
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict

from ansible_collections.paxos.twisted.plugins.plugin_utils import project
from cryptography import x509
from packaging.version import Version

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts, Source

BACKDATING_S = 86_400
"""The time by which our CA backdates a certificate (`CLOCK_SKEW_ALLOWANCE` in paxos_twisted/security/ca.py)."""


class Rollback(TypedDict):
    """Something in which hosts are ahead of the controller."""

    kind: str  # The word with which confirm_older allows it.
    hosts: list[str]
    text: str


def describe_source(paths: Mapping[str, str]) -> Source:
    """Return the version of the project's source, and the last commit that changed each source.

    Args:
        paths: The path of `cluster_source` and, if there is one, of `cluster_application_source`, by variable.
    """
    commits = {variable: commit for variable, path in paths.items() if (commit := _find_last_commit(Path(path)))}
    return {"version": _read_version(Path(paths["cluster_source"])), "commits": commits}


def release_rollbacks(machines: Mapping[str, Facts], paths: Mapping[str, str]) -> list[Rollback]:
    """Find the hosts whose release has something that the controller's sources cannot be shown to include.

    Only the version and Git's history can show that. The times of commits cannot, because an outdated checkout has the
    later time as soon as it gets a commit of its own.

    Args:
        machines: Facts by host.
        paths: The sources to compare, by variable, as for `describe_source`. Any of them may be left out.
    """
    found: list[Rollback] = []
    for host, facts in machines.items():
        installed = facts["programs"]["source"]
        for variable, path in paths.items():
            if difference := _compare_source(installed, variable, Path(path)):
                _add(found, "release", host, difference)
    return found


def _compare_source(installed: Source, variable: str, path: Path) -> str:
    """Say what an installed release has that one of the sources lacks, or return "" if there is nothing."""
    if variable == "cluster_source" and installed["version"]:
        version = _read_version(path)
        if Version(version) < Version(installed["version"]):
            return f"the release is {installed['version']}, but cluster_source has {version}"
        if Version(version) > Version(installed["version"]):
            return ""  # A new version may come without its history, for example as an archive.
    commit = installed["commits"].get(variable)
    if not commit:
        return ""
    if not _find_last_commit(path):
        return f"the release includes commit {commit[:8]}, but Git finds no history for {variable} ({path})"
    if not _includes_commit(path, commit):
        return f"the release includes commit {commit[:8]}, which the history of {variable} ({path}) lacks"
    return ""


def _includes_commit(path: Path, commit: str) -> bool:
    if project.is_installation(path):
        return commit in _list_installed_commits()
    return _run_git(path, "merge-base", "--is-ancestor", "--end-of-options", commit, "HEAD") is not None


def _list_installed_commits() -> list[str]:
    """Return the wheel's own history, latest first. Git would find the repository around site-packages."""
    return (project.find_distribution().read_text("extra_metadata/commits.txt") or "").split()


def _read_version(directory: Path) -> str:
    if project.is_installation(directory):
        return project.find_distribution().version
    return str(tomllib.loads((directory / "pyproject.toml").read_text())["project"]["version"])


def _find_last_commit(path: Path) -> str | None:
    """Return the last commit that changed a file or directory. It is empty or None unless Git tracks the path."""
    if project.is_installation(path):
        return next(iter(_list_installed_commits()), None)
    return _run_git(path, "log", "-1", "--no-show-signature", "--format=%H", "--", "." if path.is_dir() else path.name)


def _run_git(path: Path, *arguments: str) -> str | None:
    """Run a Git command in a directory, or in that of a file, and return its output, or None if it fails."""
    directory = path if path.is_dir() else path.parent
    try:
        result = subprocess.run(["git", "-C", directory, *arguments], capture_output=True, text=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return None
    return result.stdout.strip()


def certificate_rollbacks(
    machines: Mapping[str, Facts], files: Mapping[str, str], authorities: Collection[str]
) -> list[Rollback]:
    """Find the hosts that have a later certificate than the controller, or a revocation that it lacks.

    Args:
        machines: Facts by host.
        files: The text of the controller's certificates and revocations, by file name.
        authorities: The fingerprints of the controller's CAs. Hosts with another CA are not compared.
    """
    found: list[Rollback] = []
    for host, facts in machines.items():
        if not set(facts["authorities"]).intersection(authorities):
            continue
        for name, text in facts["certificates"]:
            if name == "ca.revoked":
                if missing := sorted(_parse_revocations(text) - _parse_revocations(files.get(name, ""))):
                    _add(found, "revocations", host, f"ca.revoked lists {', '.join(missing)}, but yours does not")
                continue
            if name == "ca.cutoffs":
                if missing := _list_later_cutoffs(text, files.get(name, "")):
                    _add(found, "revocations", host, f"ca.cutoffs has later revocations of {', '.join(missing)}")
                continue
            theirs = _read_issue_time(text)
            ours = _read_issue_time(files.get(name, ""))
            # A missing certificate is issued anew, and paxos_secrets reports a damaged one.
            if 0 < ours < theirs:
                difference = f"{name} was issued on {_format_time(theirs)}, but yours on {_format_time(ours)}"
                _add(found, "certificates", host, difference)
    return found


def _add(found: list[Rollback], kind: str, host: str, text: str) -> None:
    """Record a difference. One that several hosts share is listed once."""
    rollback = next((rollback for rollback in found if rollback["text"] == text), None)
    if rollback is None:
        found.append({"kind": kind, "hosts": [host], "text": text})
    elif host not in rollback["hosts"]:
        rollback["hosts"].append(host)


def _parse_revocations(text: str) -> set[str]:
    return set(re.findall(r"node-\d+", text))


def _list_later_cutoffs(theirs: str, ours: str) -> list[str]:
    """Return the names that have a later cutoff in `theirs`. See paxos_twisted/security/cutoffs.py for the format."""
    line = re.compile(r"([a-z0-9._-]+)\s+(?:revoked|deleted)\s+(\d+)")
    known_ms = dict(sorted((name, int(ms)) for name, ms in line.findall(ours)))
    return sorted({name for name, ms in line.findall(theirs) if int(ms) > known_ms.get(name, -1)})


def _read_issue_time(pem: str) -> float:
    """Return the Unix time at which a certificate was issued, or 0 if the text is no certificate."""
    try:
        return x509.load_pem_x509_certificate(pem.encode()).not_valid_before_utc.timestamp() + BACKDATING_S
    except ValueError:
        return 0


def _format_time(time_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time_s))


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (describe_source, release_rollbacks, certificate_rollbacks)
        return {function.__name__: function for function in functions}
