"""Build a release archive that contains the package and its dependencies, installed and byte-compiled.

    python tools/release.py --target 3.11-x86_64 --out .build

Prints a JSON object that maps each target to its archive path, release ID (a content hash), console scripts and whether
it was rebuilt. The build is skipped if the sources and requirements are unchanged. This script uses only the standard
library, so that it runs on Ansible's interpreter.
"""

import argparse
import configparser
import hashlib
import json
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent.parent
REQUIREMENTS = REPOSITORY / "requirements" / "runtime.txt"
BUILD_REQUIREMENTS = REPOSITORY / "requirements" / "build.txt"
SOURCES = (
    "pyproject.toml",
    "README.md",
    "LICENSE",
    "paxos_twisted",
    "client/paxos_twisted_client",
    "lab/paxos_twisted_lab",
)
INSTALL_LOCKED = ("install", "--require-hashes", "--only-binary=:all:", "--no-deps", "--no-compile", "--no-user")
GLIBC_VERSIONS = ("2_17", "2_24", "2_27", "2_28", "2_31", "2_34", "2_35", "2_36")
"""Accepted manylinux versions, all supported by Debian 12 and Ubuntu 24.04."""
UNUSED = re.compile(r"site-packages/(.*/tests?|pygments/lexers|twisted/(conch|mail|names|spread|words))/")
"""Modules to skip when compiling. They are never imported, yet make up over half of the code."""
SHEBANG = re.compile(r"\A#!.*\n('''exec' .*\n' '''\n)?")
"""The shebang that pip writes. It spans three lines if the interpreter path is long or has spaces."""
FIXED_MTIME = 1_000_000_000
"""The mtime of all files. Bytecode is valid only if it records the mtime of its source."""


class BuildError(Exception):
    """The release could not be built."""


def build(python: str, machine: str, out: Path, source: Path) -> dict[str, Any]:
    """Build `source` for a Python version, such as "3.11", and a CPU architecture.

    Raises:
        BuildError: `source` is not a source tree, or pip failed.
    """
    build_dir = out / f"cp{python.replace('.', '')}-{machine}"
    stamp_file = build_dir / "release.json"
    if not (source / "pyproject.toml").is_file():
        raise BuildError(f"{source} is not a copy of this repository: it has no pyproject.toml")
    stamp = _hash_inputs(source)
    if stamp_file.exists():
        cached: dict[str, Any] = json.loads(stamp_file.read_text())
        if cached["stamp"] == stamp and (build_dir / cached["archive"]).exists():
            return {**cached, "archive": str(build_dir / cached["archive"]), "changed": False}
    build_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="paxos-release-") as name:
        wheel = _build_wheel(source, Path(name))
        commands = _list_console_scripts(wheel)
        root = Path(name) / "root"
        _install(python, machine, wheel, root)
        release = _compute_release_id(root)
        archive = build_dir / f"{release}.tar.gz"
        _compile(python, root)
        _pack(root, archive)
    for old in build_dir.glob("*.tar.gz"):
        if old != archive:
            old.unlink()
    metadata: dict[str, Any] = {"stamp": stamp, "release": release, "archive": archive.name, "commands": commands}
    stamp_file.write_text(json.dumps(metadata, indent=2) + "\n")
    return {**metadata, "archive": str(archive), "changed": True}


def _build_wheel(source: Path, directory: Path) -> Path:
    """Build the wheel of `source` in `directory`, using the locked build backend."""
    backend = directory / "backend"
    _pip(*INSTALL_LOCKED, "--target", backend, "--requirement", BUILD_REQUIREMENTS)
    _pip("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", directory, source, PYTHONPATH=str(backend))
    (wheel,) = directory.glob("*.whl")
    return wheel


def _source_files(source: Path) -> Iterator[Path]:
    for name in SOURCES:
        path = source / name
        if path.is_file():
            yield path
        else:
            yield from (file for file in sorted(path.rglob("*")) if file.is_file() and "__pycache__" not in file.parts)


def _hash_inputs(source: Path) -> str:
    digest = hashlib.sha256(REQUIREMENTS.read_bytes() + BUILD_REQUIREMENTS.read_bytes() + Path(__file__).read_bytes())
    for file in _source_files(source):
        if file.name != "dropin.cache":
            content = hashlib.sha256(file.read_bytes()).hexdigest()
            digest.update(f"{file.relative_to(source)}\0{content}\n".encode())
    return digest.hexdigest()


def _install(python: str, machine: str, wheel: Path, root: Path) -> None:
    """Install into a virtual environment layout for the target platform, which may differ from this one."""
    digits = python.replace(".", "")
    platforms = [f"manylinux_{version}_{machine}" for version in GLIBC_VERSIONS] + [f"manylinux2014_{machine}"]
    packages = root / "lib" / f"python{python}" / "site-packages"
    # In hash-checking mode, pip requires a hash for the local wheel too.
    wheel_url = f"{wheel.as_uri()}#sha256={hashlib.sha256(wheel.read_bytes()).hexdigest()}"
    _pip(
        *(*INSTALL_LOCKED, "--target", packages),
        *("--implementation", "cp", "--python-version", python, "--abi", f"cp{digits}", "--abi", "abi3"),
        *("--abi", "none"),
        *(argument for platform in platforms for argument in ("--platform", platform)),
        *("--requirement", REQUIREMENTS, wheel_url),
    )
    for command in (packages / "bin").rename(root / "bin").iterdir():
        # install.sh substitutes the target's interpreter.
        command.write_text(SHEBANG.sub("#!python\n", command.read_text()))
    for origin in packages.glob("*.dist-info/direct_url.json"):  # This file contains a path on the build host.
        origin.unlink()


def _compute_release_id(root: Path) -> str:
    """Hash the installed packages, ignoring pip's metadata so that the ID is reproducible."""
    digest = hashlib.sha256()
    for file in sorted(root.glob("lib/**/*")):
        if file.is_file() and not (file.parent.suffix == ".dist-info" and file.name in ("RECORD", "REQUESTED")):
            digest.update(f"{file.relative_to(root)}\0".encode() + hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:12]


def _compile(python: str, root: Path) -> None:
    """Byte-compile if the Python versions match. Otherwise each host compiles the files in compile.txt."""
    sources = [str(path.relative_to(root)) for path in sorted(root.rglob("*.py")) if not UNUSED.search(str(path))]
    (root / "compile.txt").write_text("".join(f"{source}\n" for source in sources))
    for source in sources:
        os.utime(root / source, (FIXED_MTIME, FIXED_MTIME))
    if python == "{}.{}".format(*sys.version_info):
        subprocess.run(
            [sys.executable, "-I", "-m", "compileall", "-qq", "-j0", "-x", UNUSED.pattern, "lib"], cwd=root, check=False
        )


def _list_console_scripts(wheel: Path) -> list[str]:
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/entry_points.txt"))
        entry_points = configparser.ConfigParser(delimiters=("=",))
        entry_points.optionxform = str  # type: ignore[assignment,method-assign]
        entry_points.read_string(archive.read(name).decode())
    return sorted(entry_points["console_scripts"])


def _pack(root: Path, archive: Path) -> None:
    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = "root"
        entry.mtime = FIXED_MTIME
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return entry

    temp_path = archive.with_name(archive.name + ".new")
    with tarfile.open(temp_path, "w:gz", compresslevel=1) as tar:
        for file in sorted(root.iterdir()):
            tar.add(file, file.name, filter=normalize)
    temp_path.replace(archive)


def _pip(*args: str | Path, **environment: str) -> None:
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", *map(str, args)]
    result = subprocess.run(command, cwd="/", env=os.environ | environment, capture_output=True, text=True, check=False)
    if result.returncode:
        if "No module named pip" in result.stderr:
            raise BuildError(f"{sys.executable} has no pip, which builds the wheels; run: apt-get install python3-pip")
        last_lines = [line for line in (result.stderr + result.stdout).splitlines() if line.strip()][-8:]
        raise BuildError(f"{' '.join(command[2:5])} … failed: " + " | ".join(last_lines))


def main() -> int:
    """Build each target and print the results as JSON."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument(
        "--target",
        action="append",
        required=True,
        metavar="PYTHON-MACHINE",
        help="target Python version and architecture, such as 3.11-x86_64 or 3.13-aarch64; may be repeated",
    )
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument(
        "--source", type=Path, default=REPOSITORY, help="source tree to build (default: this repository)"
    )
    options = parser.parse_args()
    try:
        metadata = {
            target: build(*target.split("-", 1), options.out.resolve(), options.source.resolve())
            for target in sorted(set(options.target))
        }
    except BuildError as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(metadata))
    return 0


if __name__ == "__main__":
    sys.exit(main())
