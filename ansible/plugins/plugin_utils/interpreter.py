"""Build the tar archive of the interpreter that all nodes and clients run, from the locked conda packages.

Usage: interpreter.py MACHINE ARCHIVE [LOCK_FILE]

The archive works in any directory, and a host needs only `tar` to install it. Nothing in it is run here, so any
controller can build it for any architecture.
"""

import asyncio
import hashlib
import io
import json
import re
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from rattler import Channel, Client, PathsJson
from rattler.package_streaming import download_to_path, extract

lazy from paxos_twisted.common.bundle import RESOURCE_DIR

TOP_DIRECTORY: Final = "python"
CACHE_TAG: Final = "cpython-315"
DOWNLOAD_TIMEOUT_S: Final = 600

NEEDED: Final = re.compile(r"bin/python3[.\d]*|lib/lib[^/]+\.so[.\d]*|lib/python3[.\d]+/.+|share/zoneinfo/.+")
UNNEEDED: Final = re.compile(r".+\.pth|lib/[^/]+/(config-[^/]+|idlelib|tkinter|turtledemo)/.+|.+/_(test|tkinter).+")
"""Among the needed directories: conda's .pth file, which adds a path to every program, and tools for developers."""

INERT_PREFIX: Final = b"/dev/null"
"""Replaces the directory in which a package was built. Whoever created that directory on a host could supply code,
such as an OpenSSL module. Nobody can create anything below this one."""

TIME_ZONE_SETTING: Final = b"""
import sys
build_time_vars["TZPATH"] = sys.base_prefix + "/share/zoneinfo"
"""
"""Appended to the build settings. With the hosts' own time zones, replicas could convert a time differently."""

SITECUSTOMIZE: Final = b'''"""Make this interpreter's OpenSSL trust the certificate authorities that the host trusts."""

import os

for _bundle in (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu and Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL and Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
):
    if os.path.exists(_bundle):
        os.environ.setdefault("SSL_CERT_FILE", _bundle)
        break
'''


class FetchError(Exception):
    """A package cannot be downloaded, or is not the locked one."""


async def fetch_package(client: Client, url: str, sha256: str, directory: Path) -> Path:
    """Download a package into `directory`, verify it, and return the directory with its files."""
    file = directory / url.rpartition("/")[2]
    try:
        await download_to_path(client, url, file)
    except Exception as error:  # The library's errors have no common base class.
        raise FetchError(f"{url} cannot be downloaded: {error}") from error
    # The library's download_and_extract takes a hash too, but does not compare it.
    if hashlib.sha256(file.read_bytes()).hexdigest() != sha256:
        raise FetchError(f"{url} does not have the SHA-256 digest that is locked")
    extract(file, file.with_suffix(""))
    return file.with_suffix("")


async def fetch_packages(channel: str, packages: Mapping[str, str], directory: Path) -> list[Path]:
    """Fetch all packages at once. `packages` has the digest of each path in the channel."""
    client = Client.default_client(max_retries=1, timeout=DOWNLOAD_TIMEOUT_S)
    base_url = Channel(channel).base_url
    fetches = (fetch_package(client, base_url + path, sha256, directory) for path, sha256 in packages.items())
    # Let every download end, so that none writes to the directory while it is deleted.
    results = await asyncio.gather(*fetches, return_exceptions=True)
    if errors := [result for result in results if isinstance(result, BaseException)]:
        raise errors[0]
    return [result for result in results if isinstance(result, Path)]


def list_members(package: Path) -> Iterator[tuple[tarfile.TarInfo, bytes]]:
    """Yield the files of an extracted package that a host needs, each with its content."""
    for entry in PathsJson.from_package_directory(package).paths:
        name = str(entry.relative_path)
        if not NEEDED.fullmatch(name) or UNNEEDED.fullmatch(name) or re.search(r"/_sysconfigdata.+\.pyc", name):
            continue
        path = package / name
        member = tarfile.TarInfo(f"{TOP_DIRECTORY}/{name}")
        if path.is_symlink():
            member.type = tarfile.SYMTYPE
            member.linkname = str(path.readlink())
            yield member, b""
            continue
        content = path.read_bytes()
        if entry.prefix_placeholder:
            # Slashes keep the length, and so the offsets in a binary.
            prefix = entry.prefix_placeholder.placeholder.encode()
            content = content.replace(prefix, INERT_PREFIX.ljust(len(prefix), b"/"))
        if path.match("_sysconfigdata*.py"):
            content += TIME_ZONE_SETTING
        if path.match("lib/python3*/site.py"):
            yield tarfile.TarInfo(member.name.replace("/site.py", "/sitecustomize.py")), SITECUSTOMIZE
        member.mode = 0o755 if path.stat().st_mode & 0o100 else 0o644
        member.mtime = read_compiled_time(path)
        yield member, content


def read_compiled_time(path: Path) -> int:
    """Return the modification time that a module's bytecode expects of it [PEP 552], or 0 for any other file.

    The packages' own times differ from that. A service cannot write the bytecode anew, and would compile the standard
    library at every start.
    """
    bytecode = path.parent / "__pycache__" / f"{path.stem}.{CACHE_TAG}.pyc"
    return int.from_bytes(bytecode.read_bytes()[8:12], "little") if path.suffix == ".py" and bytecode.exists() else 0


def build(lock_file: Path, machine: str, archive: Path) -> None:
    """Write the archive for an architecture. Its name never refers to an unfinished one.

    Raises:
        FetchError: A package cannot be fetched.
    """
    lock = json.loads(lock_file.read_bytes())
    archive.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=archive.parent) as scratch:
        packages = asyncio.run(fetch_packages(lock["channel"], lock["packages"][machine], Path(scratch)))
        unfinished = Path(scratch, archive.name)
        with tarfile.open(unfinished, "w:gz", compresslevel=1) as tar:
            for package in packages:
                for member, content in list_members(package):
                    member.size = len(content)
                    tar.addfile(member, io.BytesIO(content))
        unfinished.replace(archive)


if __name__ == "__main__":
    machine, archive, *lock_file = sys.argv[1:]
    try:
        build(Path(*lock_file) if lock_file else RESOURCE_DIR / "requirements/python.json", machine, Path(archive))
    except FetchError as error:
        sys.exit(str(error))
