"""Pins, with which a test compares an application with the version that is deployed.

A pin is text. For each version, it has what a cluster records, from which a node's own check gives the verdict, and a
hash of each definition, which only serves to name those that have changed.
"""

import re
from typing import Final

from paxos_twisted.api import Application
from paxos_twisted.apps.registry import load_class
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.statemachine.applications.versions import InstalledVersions, get_installed_versions

_VERSION: Final = re.compile(r"version (\d+) fingerprint ([0-9a-f]{16}) schema ([0-9a-f]{16})")
_DEFINITION: Final = re.compile(r"([0-9a-f]{8}) (\S.*)")


def check_deployed(application: type[Application], pin: str) -> None:
    """Fail unless the nodes of the deployed cluster would accept the application's present code.

    They do if each pinned version is unchanged or declares the edit in `harmless_edits`, and if they can upgrade to any
    later version. To get a pin, pass "" while the code is the deployed one, and copy it from the failure.

    Args:
        application: The class of the newest version.
        pin: The text that describes the deployed versions. Indentation and empty lines are ignored.

    Raises:
        AssertionError: The pin is empty or malformed, or the nodes would refuse the code. The message then names the
            definitions that were changed, added or removed.
    """
    __tracebackhide__ = True  # pytest then shows the caller's line.
    installed = get_installed_versions(load_class(application).state_machine())
    versions = _parse(pin)
    if not versions:
        raise AssertionError(
            f"the pin of {application.__name__} is empty. If the present code is deployed, use the following text, "
            f"without any version that is not active yet:\n\n{_format(installed)}"
        )
    for version, pinned in versions.items():
        if problem := installed.describe_incompatibility(version):
            raise AssertionError(f"{_list_changes(installed, version, pinned)}the deployed cluster {problem}")
    if obstacle := installed.describe_obstacle(max(versions).number, installed.newest.number, LATEST_FORMAT):
        raise AssertionError(f"the deployed cluster could not run version {installed.newest.number}: {obstacle}")


def _format(installed: InstalledVersions) -> str:
    lines = []
    for number, code in installed.code.items():
        version = installed.add_schema(ApplicationVersion(number, code.fingerprint), LATEST_FORMAT)
        lines.append(f"version {number} fingerprint {version.fingerprint} schema {version.schema}")
        lines += (f"  {digest} {name}" for name, digest in code.hash_definitions().items())
    return "\n".join(lines)


def _parse(pin: str) -> dict[ApplicationVersion, dict[str, str]]:
    """Return the hashes of each version's definitions, by name."""
    if not isinstance(pin, str):
        raise TypeError(f"the pin must be a string, such as the text of a file, got {pin!r}")
    versions: dict[ApplicationVersion, dict[str, str]] = {}
    definitions = None
    for line in filter(None, map(str.strip, pin.removeprefix("\N{BYTE ORDER MARK}").splitlines())):
        if match := _VERSION.fullmatch(line):
            definitions = versions[ApplicationVersion(int(match[1]), match[2], match[3])] = {}
        elif definitions is not None and (match := _DEFINITION.fullmatch(line)):
            definitions[match[2]] = match[1]
        else:
            raise AssertionError(f'the pin has the invalid line {line!r}; restore it, or pass "" to get a new one')
    return versions


def _list_changes(installed: InstalledVersions, version: ApplicationVersion, pinned: dict[str, str]) -> str:
    """Return a line for each definition that differs from the pinned one."""
    if version.number not in installed.code or not pinned:
        return ""
    present = installed.code[version.number].hash_definitions()
    lines = [
        f"{name} was {'added' if name not in pinned else 'changed' if name in present else 'removed'}\n"
        for name in sorted(pinned.keys() | present.keys())
        if pinned.get(name) != present.get(name)
    ]
    is_edited = not installed.code[version.number].has_fingerprint(version.fingerprint)
    return "".join(lines) or ("the order of methods or statements was changed\n" if is_edited else "")
