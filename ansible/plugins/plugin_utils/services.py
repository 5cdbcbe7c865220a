"""The inventory's `cluster_services`."""

from collections.abc import Mapping
from typing import Any, Final, TypedDict

from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.security.certificates import PROMETHEUS_USER, USER_NAME_PATTERN

BUILT_IN_USERS: Final = (OPERATOR, PROMETHEUS_USER)


class Service(TypedDict):
    """A user that gets its certificate from the playbooks."""

    name: str
    permissions: list[str] | None  # With None, they are managed with paxosctl.


def parse_services(entries: list[Any]) -> list[Service]:
    """Convert the entries, each of which is a name or has a `name` and `permissions`.

    Raises:
        ValueError: An entry is invalid.
    """
    services: dict[str, Service] = {}
    for entry in entries:
        fields = entry if isinstance(entry, Mapping) else {"name": entry}
        name = fields.get("name")
        permissions = fields.get("permissions")
        if name is None or fields.keys() - {"name", "permissions"}:
            raise ValueError(f"{entry!r} must be a name, or have the form {{name: shop, permissions: [observe]}}")
        if not isinstance(name, str):
            raise ValueError(f"YAML has read a name as {name!r}; put it in quotes")
        if name in (*BUILT_IN_USERS, "ca") or name.startswith("node-"):
            raise ValueError(f"the name {name} is reserved for the cluster's own certificates; choose another")
        if not USER_NAME_PATTERN.fullmatch(name):
            raise ValueError(
                f"{name!r} is no valid name; use a lowercase letter or digit, and up to 62 more of these or '.', '_' "
                "and '-'"
            )
        if name in services:
            raise ValueError(f"{name} is listed twice")
        if permissions is not None and not (
            isinstance(permissions, list) and all(isinstance(text, str) and text for text in permissions)
        ):
            raise ValueError(f"the permissions of {name} are {permissions!r}; they must be a list such as [observe]")
        services[name] = {"name": name, "permissions": permissions}
    return list(services.values())
