"""Package a custom application as a wheel. Usage: build_application.py NAME SOURCE CACHE_DIR.

The output is a JSON object with the paths of the `wheel` and of the directory in which it is `unpacked`. Unchanged
sources produce identical wheels, so that a repeated deployment restarts nothing.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from zipfile import ZipFile, ZipInfo, is_zipfile

ZIP_EPOCH = "315532800"
"""The earliest time that a wheel can store, 1980-01-01."""


def wrap_module(name: str, source: Path, directory: Path) -> None:
    """Write a wheel that contains a module or package and registers it as the application `name`."""
    paths = [path.relative_to(source.parent) for path in (source, *sorted(source.rglob("*"))) if path.is_file()]
    files = {
        str(path): (source.parent / path).read_bytes()
        for path in paths
        if not any(part.startswith(".") or part == "__pycache__" for part in path.parts)
    }
    distribution = "paxos_twisted_application"
    metadata = {
        "METADATA": f"Metadata-Version: 2.1\nName: {distribution}\nVersion: 0\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    if "." not in name:  # A dotted name is that of a module within the package.
        metadata["entry_points.txt"] = f"[paxos_twisted.applications]\n{name} = {source.stem}\n"
    files |= {f"{distribution}-0.dist-info/{file}": text.encode() for file, text in metadata.items()}
    files[f"{distribution}-0.dist-info/RECORD"] = "".join(f'"{file}",,\n' for file in files).encode()
    with ZipFile(directory / f"{distribution}-0-py3-none-any.whl", "w") as wheel:
        for file, content in files.items():
            wheel.writestr(ZipInfo(file), content)


def build_wheel(name: str, source: Path, directory: Path) -> Path:
    """Put the wheel for `source` into the empty `directory`, or exit with an explanation."""
    if not source.exists():
        sys.exit(f"{source} does not exist on the controller")
    if source.suffix == ".whl" and is_zipfile(source):
        shutil.copy(source, directory)
    elif (source / "pyproject.toml").exists() or (source / "setup.py").exists():
        pip = [sys.executable, "-m", "pip", "--quiet", "--no-input", "wheel", "--no-deps", f"--wheel-dir={directory}"]
        environment = os.environ | {"SOURCE_DATE_EPOCH": ZIP_EPOCH}
        if subprocess.run([*pip, source], env=environment, stdout=sys.stderr, check=False).returncode:
            sys.exit(f"pip could not build {source}")
    elif source.suffix == ".py" or (source / "__init__.py").exists() or (source / "state_machine.py").exists():
        if not source.stem.isidentifier():
            sys.exit(f"{source.stem} is not a valid module name; rename {source}")
        wrap_module(name, source, directory)
    else:
        sys.exit(f"{source} is not a Python file, a package, a project with a pyproject.toml or a wheel")
    return next(directory.glob("*.whl"))


def main(name: str, source: str, cache_dir: str) -> None:
    """Build the wheel, and store it in the cache under its checksum."""
    os.makedirs(cache_dir, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache_dir) as temporary:
        wheel = build_wheel(name, Path(os.path.abspath(source)), Path(tempfile.mkdtemp(dir=temporary)))
        checksum = hashlib.sha256(wheel.name.encode() + wheel.read_bytes()).hexdigest()
        target = Path(cache_dir, f"application-{checksum[:12]}")
        if not target.exists():
            shutil.unpack_archive(wheel, wheel.parent / "unpacked", "zip")
            wheel.parent.rename(target)
    print(json.dumps({"wheel": str(target / wheel.name), "unpacked": str(target / "unpacked")}))


if __name__ == "__main__":
    main(*sys.argv[1:])
