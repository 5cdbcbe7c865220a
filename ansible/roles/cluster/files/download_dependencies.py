"""Download the packages that a custom application needs on one platform, beyond those of the release.

Usage: download_dependencies.py PLATFORM LOCK_FILE CACHE_DIR APPLICATION_WHEEL [OTHER_WHEEL...]

PLATFORM is "PYTHON-MACHINE-GLIBC", such as "3.15-x86_64-2.36". The output is a JSON list with the paths of the wheels.
The result is cached for as long as the requirements stay the same, so that a repeated deployment upgrades no dependency
and restarts nothing.
"""

import hashlib
import json
import re
import subprocess
import sys
import tempfile
from email.parser import BytesParser
from pathlib import Path
from zipfile import ZipFile

OLDEST_GLIBC_MINOR = 17


def read_requirements(wheel: Path) -> list[str]:
    """Return the requirements in a wheel's metadata."""
    with ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", name))
        return BytesParser().parsebytes(archive.read(name)).get_all("Requires-Dist", [])


def get_project(text: str) -> str:
    """Return the normalized name of the project that a wheel's file name or a pin begins with."""
    return re.sub(r"[-_.]+", "_", text.partition("==")[0] if "==" in text else text.partition("-")[0]).lower()


def download(platform: str, pins: list[str], wheels: list[Path], directory: Path) -> None:
    """Download the dependencies of `wheels[0]` into `directory`, except for those in `pins` and `wheels`."""
    python, machine, glibc = platform.split("-")
    minors = range(int(glibc.split(".")[1]), OLDEST_GLIBC_MINOR - 1, -1)
    tags = [f"manylinux_2_{minor}_{machine}" for minor in minors] + [
        f"manylinux{year}_{machine}" for year in (2014, 2010, 1)
    ]
    # The nodes must run with the locked versions, so a dependency that needs another one is an error.
    given = [f"{get_project(wheel.name)} @ {wheel.as_uri()}" for wheel in wheels[1:]]
    constraints = directory / "constraints.txt"
    constraints.write_text("\n".join(pins + given))
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", "--quiet", "--retries=1"]
    options = [f"--dest={directory}", f"--constraint={constraints}", "--only-binary=:all:", "--implementation=cp"]
    options += [f"--python-version={python}", *(f"--platform={tag}" for tag in tags)]
    if subprocess.run([*pip, "download", *options, wheels[0]], stdout=sys.stderr, check=False).returncode:
        sys.exit(
            f"pip could not download the dependencies of {wheels[0].name} for {platform}. If one has no wheel for that "
            "platform, or is not in the package index, build its wheel and list it in cluster_extra_wheels"
        )
    installed = {*map(get_project, pins), *(get_project(wheel.name) for wheel in wheels)}
    for wheel in directory.glob("*.whl"):
        if get_project(wheel.name) in installed:
            wheel.unlink()


def main(platform: str, lock_file: str, cache_dir: str, *paths: str) -> None:
    """Print the wheels, after downloading them unless they are in the cache."""
    wheels = [Path(path).absolute() for path in paths]
    if not read_requirements(wheels[0]):
        print("[]")
        return
    pins = re.findall(r"^([\w.-]+==[^\\\n]+)", Path(lock_file).read_text(encoding="utf-8"), re.MULTILINE)
    inputs = [platform, pins, [(get_project(wheel.name), read_requirements(wheel)) for wheel in wheels]]
    target = Path(cache_dir, f"dependencies-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}").absolute()
    if not target.exists():
        with tempfile.TemporaryDirectory(dir=cache_dir) as temporary:
            directory = Path(tempfile.mkdtemp(dir=temporary))
            download(platform, pins, wheels, directory)
            directory.rename(target)
    print(json.dumps(sorted(map(str, target.glob("*.whl")))))


if __name__ == "__main__":
    main(*sys.argv[1:])
