"""Write the project's wheel for the hosts. Usage: build_release.py tree|installed SOURCE DIRECTORY.

SOURCE is a source tree, or the directory in which the package is installed. The output is a JSON object with the path
of the `wheel` and its `commands`.

The same code gives the same bytes, wherever it comes from, so a repeated deployment restarts nothing. The wheel lacks
the collection, which hosts do not need, and in which every edit would otherwise cause a restart.
"""

import base64
import csv
import hashlib
import io
import json
import os
import re
import sys
import tempfile
from contextlib import chdir
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final
from zipfile import ZipFile, ZipInfo

lazy import hatchling.build

WANTED: Final = re.compile(r"(paxos_twisted\w*|twisted)/.+|[^/]+\.dist-info/(METADATA|entry_points\.txt|licenses/.+)")
WHEEL_METADATA: Final = b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def format_hash(content: bytes) -> str:
    """Return a digest as a wheel's RECORD has it."""
    return "sha256=" + base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")


def read_files(distribution: Distribution) -> dict[str, bytes]:
    """Return the files that the hosts need, or exit if one is no longer what was installed."""
    files = {}
    # `Distribution.files` would silently leave out a file that is missing.
    for name, digest, _ in csv.reader((distribution.read_text("RECORD") or "").splitlines()):
        if not digest or not WANTED.fullmatch(name) or name.endswith(".pyc"):
            continue
        path = Path(str(distribution.locate_file(name)))
        if not path.is_file() or format_hash(content := path.read_bytes()) != digest:
            sys.exit(
                f"{path} was changed or deleted after its installation. Reinstall paxos-twisted, or deploy a clone."
            )
        files[name] = content
    if not files:
        sys.exit("The installed package has no list of its files. Reinstall paxos-twisted with pip or uv.")
    return files


def write_wheel(files: dict[str, bytes], version: str, directory: Path) -> Path:
    """Write a wheel without timestamps or compression, whose result would depend on the version of zlib."""
    metadata_dir = f"paxos_twisted-{version}.dist-info"
    files = dict(sorted((files | {f"{metadata_dir}/WHEEL": WHEEL_METADATA}).items()))
    record = io.StringIO()
    rows = [(name, format_hash(content), len(content)) for name, content in files.items()]
    csv.writer(record, lineterminator="\n").writerows([*rows, (f"{metadata_dir}/RECORD", "", "")])
    files[f"{metadata_dir}/RECORD"] = record.getvalue().encode()
    path = directory / f"paxos_twisted-{version}-py3-none-any.whl"
    with ZipFile(path, "w") as wheel:
        for name, content in files.items():
            wheel.writestr(ZipInfo(name), content)
    return path


def main(kind: str, source: str, directory: str) -> None:
    """Write the wheel. Its name never refers to an unfinished one."""
    os.makedirs(directory, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        if kind == "tree":
            with chdir(source):
                built = Path(scratch, hatchling.build.build_wheel(scratch))
            source = os.path.join(scratch, "unpacked")
            with ZipFile(built) as archive:
                archive.extractall(source)
        (distribution,) = distributions(name="paxos-twisted", path=[source])
        wheel = write_wheel(read_files(distribution), distribution.version, Path(scratch))
        commands = sorted(distribution.entry_points.select(group="console_scripts").names)
        print(json.dumps({"wheel": str(wheel.replace(Path(directory, wheel.name))), "commands": commands}))


if __name__ == "__main__":
    main(*sys.argv[1:])
