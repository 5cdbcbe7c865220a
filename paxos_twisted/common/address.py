"""Parsing of the network addresses used by nodes, clients and tools."""

import ipaddress
import re
from typing import NamedTuple

from paxos_twisted.common.sanitize import quote_value

_DNS_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")


class Address(NamedTuple):
    """A TCP endpoint."""

    host: str
    """Host name or IP address. IPv6 addresses have no brackets."""
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_numeric(self) -> bool:
        """Whether the host is an IP address and so needs no DNS lookup."""
        return _is_ip(self.host, 4) or _is_ip(self.host, 6)

    @property
    def is_wildcard(self) -> bool:
        """Whether this is a wildcard address, which is valid for listening but not for connecting."""
        return self.normalized[0] in ("0.0.0.0", "::")

    @property
    def normalized(self) -> tuple[str, int]:
        """The `(host, port)` pair in a form that compares equal across spellings."""
        host = "127.0.0.1" if self.host.lower() == "localhost" else self.host.lower()
        return (ipaddress.ip_address(host).compressed if self.is_numeric else host, self.port)


def parse_address(value: object) -> Address:
    """Parse `host:port` or `[ipv6-address]:port`.

    Raises:
        ValueError: The value is malformed. The message is suitable for end users.
    """
    if not isinstance(value, str):
        raise ValueError(f"{quote_value(value)} is not an address; expected host:port")
    if "@" in value:
        raise ValueError("an address cannot contain credentials; expected host:port")
    if value.startswith("["):
        host, bracket, port = value[1:].rpartition("]")
        if not bracket or not _is_ip(host, 6):
            raise ValueError(f"{quote_value(value)} is not an IPv6 address in brackets; expected [address]:port")
        port = port.removeprefix(":") if port.startswith(":") else ""
    else:
        host, _, port = value.rpartition(":") if ":" in value else (value, "", "")
        if ":" in host:
            raise ValueError(f"{quote_value(value)} has several colons; expected host:port, or [address]:port for IPv6")
    if not port:
        raise ValueError(f"{quote_value(value)} has no port; expected host:port")
    if not host:
        raise ValueError(f"{quote_value(value)} has no host; expected host:port")
    if not is_host(host):
        raise ValueError(f"{quote_value(value)}: {quote_value(host)} is neither a host name nor an IP address")
    if not re.fullmatch("[0-9]{1,9}", port):
        raise ValueError(f"{quote_value(value)}: {quote_value(port)} is not a port number")
    if not 1 <= int(port) <= 65_535:
        raise ValueError(f"{quote_value(value)}: port {int(port)} must be between 1 and 65535")
    return Address(host, int(port))


def parse_tunnel(forwards: object) -> dict[Address, Address]:
    """Parse a list of `local-port:host:port`, as for `ssh -L`, and return the local address of each remote one.

    Raises:
        ValueError: The value is malformed. The message is suitable for end users.
    """
    if not isinstance(forwards, list):
        raise ValueError(f"{quote_value(forwards)} is not a list")
    tunnel = {}
    for forward in forwards:
        port, _, remote = str(forward).partition(":")
        try:
            tunnel[parse_address(remote)] = parse_address(f"127.0.0.1:{port}")
        except ValueError:
            raise ValueError(f"{quote_value(forward)} is invalid; expected local-port:host:port") from None
    return tunnel


def is_host(host: str) -> bool:
    """Return whether `host` is a host name or an IP address, without brackets or a port."""
    if ":" in host:
        return _is_ip(host, 6)
    if re.fullmatch(r"[0-9.]+", host):  # Only an IPv4 address may consist of digits and dots.
        return _is_ip(host, 4)
    return len(host) <= 253 and all(_DNS_LABEL.fullmatch(label) for label in host.split("."))


def _is_ip(host: str, version: int) -> bool:
    try:
        return "%" not in host and ipaddress.ip_address(host).version == version
    except ValueError:
        return False


def group_source(host: str) -> str:
    """Return the name under which a client's IP address is limited.

    Any local user can bind all of 127.0.0.0/8, so those other than 127.0.0.1 count as one.
    """
    host = host.removeprefix("::ffff:")
    return "127.0.0.0/8" if host.startswith("127.") and host != "127.0.0.1" else host
