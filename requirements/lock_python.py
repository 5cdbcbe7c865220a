"""Write python.json, which locks the interpreter that deploy.yml installs. `make lock` runs this.

It always takes the channel's latest packages, because the interpreter brings its own OpenSSL and SQLite, which the
hosts' security updates do not cover.
"""

import asyncio
import json
from pathlib import Path
from typing import Final

import rattler

LOCK_FILE: Final = Path(__file__).with_name("python.json")
CHANNEL: Final = "conda-forge"
SPEC: Final = "python 3.15.* *_cp315"
"""The build with the global interpreter lock. The wheels that we lock are built for it."""

PLATFORMS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
"""The channel's name for each architecture that `uname -m` prints."""

OLDEST_HOST: Final = {"__glibc": "2.17", "__linux": "3.10", "__unix": "0"}

UNUSED_PACKAGES: Final = ("tk", "ld_impl_", "ca-certificates")
"""The start of the names of dependencies that are left out. A host has no screen or compiler, and has its own CAs."""


async def resolve(platform: str) -> list[rattler.RepoDataRecord]:
    """Return the packages of the latest interpreter for a platform, sorted by name."""
    host = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in OLDEST_HOST.items()
    ]
    records = await rattler.solve([CHANNEL], [SPEC], platforms=[platform, "noarch"], virtual_packages=host)
    needed = [record for record in records if not record.name.normalized.startswith(UNUSED_PACKAGES)]
    return sorted(needed, key=lambda record: record.name.normalized)


async def main() -> None:
    """Resolve all platforms, and write the file if they agree on the version."""
    packages = {}
    versions = set()
    for machine, platform in PLATFORMS.items():
        records = await resolve(platform)
        packages[machine] = {f"{record.subdir}/{record.file_name}": record.sha256.hex() for record in records}
        versions |= {str(record.version) for record in records if record.name.normalized == "python"}
    if len(versions) != 1:
        raise SystemExit(f"{CHANNEL} has different Pythons for the platforms: {sorted(versions)}; try again later")
    lock = {"channel": CHANNEL, "version": versions.pop(), "packages": packages}
    LOCK_FILE.write_text(json.dumps(lock, indent=2) + "\n", encoding="utf-8")


if __name__ == "__main__":
    asyncio.run(main())
