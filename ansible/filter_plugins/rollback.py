"""Jinja filters that keep an outdated checkout from undoing what another operator has deployed.

Ansible makes the hosts equal to the controller, so the last operator to run a playbook wins. With an old copy of the
secrets, that reinstalls a revoked certificate. These filters compare the three things that have an order: certificates,
revocations and releases. Each returns the differences in which a host is ahead of the controller.
"""

from __future__ import annotations

import contextlib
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
    """Return the version of a source tree and, if it is in a Git repository, its commit."""
    version = tomllib.loads(Path(directory, "pyproject.toml").read_text())["project"]["version"]
    with contextlib.suppress(OSError, ValueError, subprocess.CalledProcessError):
        command = ["git", "-C", directory, "log", "-1", "--no-show-signature", "--format=%h %ct"]
        commit, committed_at = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
        return {"version": version, "commit": commit, "committed_at": int(committed_at)}
    return {"version": version, "commit": "", "committed_at": 0}


def release_rollbacks(machines: Mapping[str, Facts], source: Source) -> list[Rollback]:
    """Find the hosts whose release has a higher version than `source`, or the same one from a later commit."""
    found: list[Rollback] = []
    for host, facts in machines.items():
        installed = facts["programs"]["source"]
        if not installed["version"]:
            continue
        if Version(installed["version"]) != Version(source["version"]):
            is_ahead = Version(installed["version"]) > Version(source["version"])
        else:
            is_ahead = 0 < source["committed_at"] < installed["committed_at"]
        if is_ahead:
            text = f"the release is {_format_source(installed)}, but cluster_source has {_format_source(source)}"
            _add(found, "release", host, text)
    return found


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
    commit = f" (commit {source['commit']} of {_format_time(source['committed_at'])})" if source["commit"] else ""
    return source["version"] + commit


def _format_time(time_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time_s))


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (describe_source, release_rollbacks, certificate_rollbacks)
        return {function.__name__: function for function in functions}
