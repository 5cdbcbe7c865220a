"""The wording that the filters' messages share, and the summaries of SSH and sudo errors."""

import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Any

NO_SUDO = "cannot use sudo; pass --ask-become-pass, or set ansible_become: false to deploy without root"

UNKNOWN_SUDO_PROMPT = (
    "Ansible did not recognize sudo's password prompt; if the host has sudo-rs, as Ubuntu has since 25.10, "
    "use ansible-core 2.21 or later, or set ansible_become_exe: sudo.ws"
)


def playbook_command(name: str, inventories: Iterable[str]) -> str:
    """Return the command that runs one of our playbooks from the current directory.

    It names the inventories in use (`ansible_inventory_sources`), because the default one may describe another cluster.
    """
    words = ["ansible-playbook"]
    for inventory in inventories:
        words += ["-i", os.path.relpath(inventory)]
    return shlex.join([*words, f"paxos.twisted.{Path(name).stem}"])


def unreachable_reason(text: str) -> str:
    """Summarize an SSH error and suggest a fix."""
    return summarize_error(text)


def summarize_error(text: str) -> str:
    """Reduce verbose SSH or sudo output to a cause and a fix."""
    for pattern, message in (
        ("waiting for privilege escalation prompt", UNKNOWN_SUDO_PROMPT),
        ("Timed out waiting for become", UNKNOWN_SUDO_PROMPT),
        ("Permission denied", "SSH authentication failed; check ansible_user and ansible_ssh_private_key_file"),
        ("REMOTE HOST IDENTIFICATION HAS CHANGED", "its host key has changed; see ssh-keygen -R"),
        (
            "Host key verification failed",
            "its host key is not known; log in once with ssh, and compare the fingerprint",
        ),
        ("Connection refused", "the SSH connection was refused; check the address and that sshd is running"),
        ("timed out", "no response; check the address and that the host is up"),
        ("Timed out after", "no response; check that the host is up, and that none of its file systems hangs"),
        ("No route to host", "no response; check the address and that the host is up"),
        ("UNKNOWN port 65535", "the jump host cannot connect to it; check the address and that the host is up"),
        ("Could not resolve hostname", "its name does not resolve; set ansible_host to its IP address"),
        ("password is required", NO_SUDO),
        ("Missing sudo password", NO_SUDO),
        ("sudoers file", NO_SUDO),
        ("sudo: not found", NO_SUDO),
        ("sudo: command not found", NO_SUDO),
        ("not found", "a program is missing: " + " ".join(text.split())[:200]),
    ):
        if pattern in text:
            return message
    return " ".join(text.split())[:300]


def hosts_have(hosts: list[str]) -> str:
    return f"{join_names(hosts)} {'has' if len(hosts) == 1 else 'have'}"


def host_port(address: Any, port: Any) -> str:
    return f"[{address}]:{port}" if ":" in str(address) else f"{address}:{port}"


def join_names(values: Iterable[Any]) -> str:
    texts = [str(value) for value in values]
    return " and ".join([", ".join(texts[:-1]), texts[-1]]) if len(texts) > 1 else "".join(texts)
