"""Build what is installed on machines: our package and all it needs, installed and compiled, as one archive.

    python tools/release.py --target 3.11-x86_64 --out .build

Prints one JSON object, by target: where the archive is, the release's name (a digest of what is in it), the commands it
brings, and whether it was built anew. Nothing is built when neither the sources nor the list of requirements have
changed. Only the standard library is used: it runs with whatever Python Ansible runs with.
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
GLIBC = ("2_17", "2_24", "2_27", "2_28", "2_31", "2_34", "2_35", "2_36")
"""Versions that wheels are built for, up to the one of Debian 12 and Ubuntu 24.04."""
UNUSED = re.compile(r"site-packages/(.*/tests?|pygments/lexers|twisted/(conch|mail|names|spread|words))/")
"""Not worth compiling: it is more than half of all lines, and no program of ours imports it."""
SHEBANG = re.compile(r"\A#!.*\n('''exec' .*\n' '''\n)?")
"""How pip names this machine's Python in a command. A path that is long, or has spaces, takes three lines."""
MOMENT = 1_000_000_000
"""The time of all files. A compiled file counts only if it names the time of its source."""


class BuildError(Exception):
    """The release cannot be built. The text is a sentence for people."""


def build(python: str, machine: str, out: Path, source: Path) -> dict[str, Any]:
    """Build the release of the tree `source` for one kind of machine. `python` is like "3.11".

    Raises:
        BuildError: there is no such tree, or pip failed.
    """
    folder = out / f"cp{python.replace('.', '')}-{machine}"
    stamp_file = folder / "release.json"
    if not (source / "pyproject.toml").is_file():
        raise BuildError(f"{source} is not a copy of this repository: it has no pyproject.toml")
    stamp = _digest(source)
    if stamp_file.exists():
        known: dict[str, Any] = json.loads(stamp_file.read_text())
        if known["stamp"] == stamp and (folder / known["archive"]).exists():
            return {**known, "archive": str(folder / known["archive"]), "changed": False}
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="paxos-release-") as name:
        ours = _build_wheel(source, Path(name))
        commands = _commands(ours)
        root = Path(name) / "root"
        _install(python, machine, ours, root)
        release = _name(root)
        archive = folder / f"{release}.tar.gz"
        _compile(python, root)
        _pack(root, archive)
    for old in folder.glob("*.tar.gz"):
        if old != archive:
            old.unlink()
    made: dict[str, Any] = {"stamp": stamp, "release": release, "archive": archive.name, "commands": commands}
    stamp_file.write_text(json.dumps(made, indent=2) + "\n")
    return {**made, "archive": str(archive), "changed": True}


def _build_wheel(source: Path, directory: Path) -> Path:
    """Build the wheel of `source` in `directory`, using the locked build backend."""
    backend = directory / "backend"
    _pip(*INSTALL_LOCKED, "--target", backend, "--requirement", BUILD_REQUIREMENTS)
    _pip("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", directory, source, PYTHONPATH=str(backend))
    (wheel,) = directory.glob("*.whl")
    return wheel


def _files(source: Path) -> Iterator[Path]:
    for name in SOURCES:
        path = source / name
        if path.is_file():
            yield path
        else:
            yield from (file for file in sorted(path.rglob("*")) if file.is_file() and "__pycache__" not in file.parts)


def _digest(source: Path) -> str:
    digest = hashlib.sha256(REQUIREMENTS.read_bytes() + BUILD_REQUIREMENTS.read_bytes() + Path(__file__).read_bytes())
    for file in _files(source):
        if file.name != "dropin.cache":
            content = hashlib.sha256(file.read_bytes()).hexdigest()
            digest.update(f"{file.relative_to(source)}\0{content}\n".encode())
    return digest.hexdigest()


def _install(python: str, machine: str, ours: Path, root: Path) -> None:
    """Lay out the files as in a virtual environment of the machine, which may be of another kind than this one."""
    digits = python.replace(".", "")
    platforms = [f"manylinux_{version}_{machine}" for version in GLIBC] + [f"manylinux2014_{machine}"]
    packages = root / "lib" / f"python{python}" / "site-packages"
    # In hash-checking mode, pip requires a hash for the local wheel too.
    wheel_url = f"{ours.as_uri()}#sha256={hashlib.sha256(ours.read_bytes()).hexdigest()}"
    _pip(
        *(*INSTALL_LOCKED, "--target", packages),
        *("--implementation", "cp", "--python-version", python, "--abi", f"cp{digits}", "--abi", "abi3"),
        *("--abi", "none"),
        *(word for platform in platforms for word in ("--platform", platform)),
        *("--requirement", REQUIREMENTS, wheel_url),
    )
    for command in (packages / "bin").rename(root / "bin").iterdir():
        command.write_text(SHEBANG.sub("#!python\n", command.read_text()))  # install.sh names the machine's
    for origin in packages.glob("*.dist-info/direct_url.json"):  # it names a folder of this machine
        origin.unlink()


def _name(root: Path) -> str:
    """The same packages give the same name, wherever they were installed. What pip has written does not count."""
    digest = hashlib.sha256()
    for file in sorted(root.glob("lib/**/*")):
        if file.is_file() and not (file.parent.suffix == ".dist-info" and file.name in ("RECORD", "REQUESTED")):
            digest.update(f"{file.relative_to(root)}\0".encode() + hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:12]


def _compile(python: str, root: Path) -> None:
    """Compile once for all machines, if they have this Python. Else each compiles the list that is written here."""
    sources = [str(path.relative_to(root)) for path in sorted(root.rglob("*.py")) if not UNUSED.search(str(path))]
    (root / "compile.txt").write_text("".join(f"{source}\n" for source in sources))
    for source in sources:
        os.utime(root / source, (MOMENT, MOMENT))
    if python == "{}.{}".format(*sys.version_info):
        subprocess.run(
            [sys.executable, "-I", "-m", "compileall", "-qq", "-j0", "-x", UNUSED.pattern, "lib"], cwd=root, check=False
        )


def _commands(wheel: Path) -> list[str]:
    """The commands that our wheel brings."""
    with zipfile.ZipFile(wheel) as packed:
        (name,) = (name for name in packed.namelist() if name.endswith(".dist-info/entry_points.txt"))
        points = configparser.ConfigParser(delimiters=("=",))
        points.optionxform = str  # type: ignore[assignment,method-assign]
        points.read_string(packed.read(name).decode())
    return sorted(points["console_scripts"])


def _pack(root: Path, archive: Path) -> None:
    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = "root"
        entry.mtime = MOMENT
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return entry

    unfinished = archive.with_name(archive.name + ".new")
    with tarfile.open(unfinished, "w:gz", compresslevel=1) as tar:
        for file in sorted(root.iterdir()):
            tar.add(file, file.name, filter=anonymous)
    unfinished.replace(archive)


def _pip(*words: str | Path, **environment: str) -> None:
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", *map(str, words)]
    done = subprocess.run(command, cwd="/", env=os.environ | environment, capture_output=True, text=True, check=False)
    if done.returncode:
        if "No module named pip" in done.stderr:
            raise BuildError(f"{sys.executable} has no pip, which builds the wheels; type: apt-get install python3-pip")
        said = [line for line in (done.stderr + done.stdout).splitlines() if line.strip()][-8:]
        raise BuildError(f"{' '.join(command[2:5])} … failed: " + " | ".join(said))


def main() -> int:
    """Build, and print what was built."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument(
        "--target",
        action="append",
        required=True,
        metavar="PYTHON-MACHINE",
        help="the machines' Python and processor, e.g. 3.11-x86_64, 3.13-aarch64; may be repeated",
    )
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--source", type=Path, default=REPOSITORY, help="build another tree than this one")
    options = parser.parse_args()
    try:
        made = {
            target: build(*target.split("-", 1), options.out.resolve(), options.source.resolve())
            for target in sorted(set(options.target))
        }
    except BuildError as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(made))
    return 0


if __name__ == "__main__":
    sys.exit(main())
