"""Jinja filters that keep an outdated checkout from undoing what another operator has deployed.

Ansible makes the hosts equal to the controller, so the last operator to run a playbook wins. With an old copy of the
secrets, that reinstalls a revoked certificate. These filters compare the three things that have an order: certificates,
revocations and releases. Each returns the differences in which a host is ahead of the controller.
"""

from __future__ import annotations

import re
import subprocess
import time
import tomllib
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict

from cryptography import x509
from packaging.version import Version

if TYPE_CHECKING:
    from library.paxos_facts import Facts, Source

BACKDATING_S = 86_400
"""The time by which our CA backdates a certificate (`CLOCK_SKEW_ALLOWANCE` in paxos_twisted/security/ca.py)."""


class Rollback(TypedDict):
    """Something in which hosts are ahead of the controller."""

    kind: str  # The word with which confirm_older allows it.
    hosts: list[str]
    text: str


def describe_source(directory: str) -> Source:
    """Return the version of a source tree and, if Git tracks it, its commit."""
    version = tomllib.loads(Path(directory, "pyproject.toml").read_text())["project"]["version"]
    is_tracked = _run_git(directory, "ls-files", "pyproject.toml")
    head = _run_git(directory, "log", "-1", "--no-show-signature", "--format=%H %ct") if is_tracked else None
    commit, committed_at = head.split() if head else ("", "0")
    return {"version": version, "commit": commit, "committed_at": int(committed_at)}


def release_rollbacks(machines: Mapping[str, Facts], directory: str) -> list[Rollback]:
    """Find the hosts whose release has a higher version than a source tree, or a commit that the tree lacks."""
    source = describe_source(directory)
    found: list[Rollback] = []
    for host, facts in machines.items():
        installed = facts["programs"]["source"]
        if not installed["version"] or installed == source:
            continue
        text = f"the release is {_format_source(installed)}, but cluster_source has {_format_source(source)}"
        if Version(installed["version"]) > Version(source["version"]):
            _add(found, "release", host, text)
        elif installed["version"] == source["version"] and not _includes_commit(directory, source, installed):
            _add(found, "release", host, f"{text}, which does not include that commit")
    return found


def _includes_commit(directory: str, source: Source, installed: Source) -> bool:
    """Return whether a source tree has the changes of the installed commit, or cannot be shown to lack them.

    The commits' times cannot decide this. An outdated checkout would pass after any commit of its own.
    """
    if not (source["commit"] and installed["commit"]):
        return True
    if _run_git(directory, "merge-base", "--is-ancestor", "--end-of-options", installed["commit"], "HEAD") is not None:
        return True
    # A rebase or an amendment replaces the commit with a later one, and a shallow clone has forgotten it.
    was_checked_out = installed["commit"] in (_run_git(directory, "reflog", "show", "--format=%H") or "")
    is_shallow = _run_git(directory, "rev-parse", "--is-shallow-repository") == "true"
    return (was_checked_out or is_shallow) and source["committed_at"] > installed["committed_at"]


def _run_git(directory: str, *arguments: str) -> str | None:
    """Return the output of a Git command, or None if it fails."""
    try:
        result = subprocess.run(["git", "-C", directory, *arguments], capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return None
    return result.stdout.strip()


def certificate_rollbacks(
    machines: Mapping[str, Facts], files: Mapping[str, str], authorities: Collection[str]
) -> list[Rollback]:
    """Find the hosts that have a later certificate than the controller, or a revocation that it lacks.

    Args:
        machines: Facts by host.
        files: The text of the controller's certificates and of its ca.revoked, by file name.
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


def _read_issue_time(pem: str) -> float:
    """Return the Unix time at which a certificate was issued, or 0 if the text is no certificate."""
    try:
        return x509.load_pem_x509_certificate(pem.encode()).not_valid_before_utc.timestamp() + BACKDATING_S
    except ValueError:
        return 0


def _format_source(source: Source) -> str:
    if not source["commit"]:
        return source["version"]
    return f"{source['version']} (commit {source['commit'][:8]} of {_format_time(source['committed_at'])})"


def _format_time(time_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time_s))


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (describe_source, release_rollbacks, certificate_rollbacks)
        return {function.__name__: function for function in functions}
