"""The interpreter that deploy.yml installs, built from the real packages."""

import json
import os
import subprocess
import sys
import tarfile

import pytest

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

pytestmark = [pytest.mark.ansible, pytest.mark.stage("checks")]

LOCK_FILE = ANSIBLE.parent / "requirements/python.json"
LOCK = json.loads(LOCK_FILE.read_text())

host_files = load_module(ANSIBLE / "plugins/filter" / "host_files.py")


def build(archive, machine, lock_file=LOCK_FILE):
    command = [sys.executable, "-P", ANSIBLE / "plugins/plugin_utils/interpreter.py", machine, archive, lock_file]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def installation(tmp_path_factory):
    """An unpacked interpreter that has been moved since."""
    if sys.platform != "linux":
        pytest.skip("the interpreter is built for Linux")
    directory = tmp_path_factory.mktemp("interpreter")
    result = build(directory / "python.tar.gz", os.uname().machine)
    assert result.returncode == 0, result.stderr
    subprocess.run(["tar", "-xf", "python.tar.gz"], cwd=directory, check=True)
    return (directory / "python").rename(directory / "moved")


def run_python(installation, code, *options):
    command = [installation / "bin/python3.15", "-IB", *options, "-c", code]
    return subprocess.run(command, env={}, capture_output=True, text=True, check=True)


def test_interpreter_has_its_libraries_and_time_zones_and_the_hosts_authorities(installation):
    code = """
import bz2, compression.zstd, ctypes, decimal, lzma, platform, pyexpat, sqlite3, ssl, uuid, zlib, zoneinfo
print(platform.python_version(), zoneinfo.ZoneInfo("Europe/Berlin"), *zoneinfo.TZPATH)
print(ssl.create_default_context().cert_store_stats()["x509_ca"])
print(*{line.split()[-1] for line in open("/proc/self/maps") if "libssl" in line or "libsqlite" in line})
"""
    versions, authorities, libraries = run_python(installation, code).stdout.splitlines()
    assert versions == f"{LOCK['version']} Europe/Berlin {installation}/share/zoneinfo"
    assert int(authorities) > 0
    assert [os.path.dirname(path) for path in libraries.split()] == [f"{installation}/lib"] * 2


def test_no_path_of_a_builder_is_searched(installation):
    code = "import ssl, sys; print(ssl.get_default_verify_paths().openssl_capath, *sys.path)"
    openssl_directory, *module_path = run_python(installation, code).stdout.split()
    assert openssl_directory.startswith("/dev/null/")
    assert all(path.startswith(f"{installation}/") for path in module_path)
    for path in installation.rglob("*"):
        if path.is_file():
            content = path.read_bytes()
            assert b"_placehold_" not in content and bytes(installation.parent) not in content, path


def test_standard_library_needs_no_compiling(installation):
    log = run_python(installation, "import asyncio, json", "-v").stderr
    assert "asyncio/__pycache__" in log
    assert "bytecode is stale" not in log


def test_arm64_is_built(tmp_path):
    assert build(tmp_path / "python.tar.gz", "aarch64").returncode == 0
    with tarfile.open(tmp_path / "python.tar.gz") as archive:
        header = archive.extractfile("python/bin/python3.15").read(20)
    assert (header[:4], header[18]) == (b"\x7fELF", 183)  # EM_AARCH64


def test_package_with_another_hash_is_refused(tmp_path):
    name = next(name for name in LOCK["packages"]["x86_64"] if "libffi" in name)
    (lock_file := tmp_path / "lock.json").write_text(json.dumps(LOCK | {"packages": {"x86_64": {name: "0" * 64}}}))
    result = build(tmp_path / "python.tar.gz", "x86_64", lock_file)
    assert result.returncode == 1
    assert "does not have the SHA-256 digest that is locked" in result.stderr
    assert list(tmp_path.iterdir()) == [lock_file]


def test_interpreter_is_removed_with_its_last_release():
    programs = {
        "releases": ["r1", "r2", "r3", "r4", "r5"],
        "interpreter_of": {"r1": "p1", "r2": "p2", "r3": "p2", "r4": "usr", "r5": "p3"},
        "interpreters": [f"/opt/programs/{name}" for name in ("p1", "p2", "p3", "unfinished")],
    }
    facts = {"programs": programs, "layout": {"install_dir": "/opt"}}
    obsolete = host_files.obsolete_programs(facts, "r5", "/opt/programs/p3")
    assert obsolete == ["/opt/r1", "/opt/r2", "/opt/programs/p1", "/opt/programs/unfinished"]
