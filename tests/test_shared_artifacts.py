"""Artifacts that people share contain no credentials. See "What is safe to share" in docs/security.md."""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from paxos_twisted.security.identity import Identity
from paxos_twisted.security.password import derive_token
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted_lab.local.cluster import LocalCluster

ROOT = Path(__file__).resolve().parents[1]
PASSWORD = "correct horse battery staple"
PRIVATE_FILES = (
    "demo/certs/ca.key",
    "demo/certs/ann.token",
    "demo/certs/.ca.key.0a1b2c3d",
    "demo/data/1/node.db",
    "demo/data/1/node.db-wal",
    "ann.key",
    "ann.token",
    "shop.backup",
    "shop.backup.unfinished",
    "archive/2026-01-01T000000Z.log",
    ".secrets/lab/password",
)

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_diagnostics_contain_no_credentials(tmp_path: Path, engine: str) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()

    def run(command: str, *, stdin: str = "", succeeds: bool = True, **env: str) -> str:
        program, *args = command.split()
        result = subprocess.run(
            [Path(sys.executable).with_name(program), *args],
            cwd=shared,
            env=os.environ | {"PAXOS_CONFIG": str(cluster.config_path)} | env,
            input=stdin,
            capture_output=True,
            text=True,
            start_new_session=True,  # Without a terminal, the password prompt reads standard input.
            timeout=120,
            check=False,
        )
        assert (result.returncode == 0) == succeeds, result.stderr
        return result.stdout if succeeds else result.stdout + result.stderr

    ctl = "paxosctl --timeout 30s --output json"
    with LocalCluster.create(tmp_path / "cluster", engine=engine) as cluster:
        cluster.options |= {node: ["--log-level", "debug"] for node in cluster.members}
        cluster.start()
        cluster.wait_available()
        run(f"{ctl} user add ann --permission all")
        run(f"{ctl} user passwd ann", stdin=f"{PASSWORD}\n{PASSWORD}\n")
        token = run(f"{ctl} user token ann").strip()
        outputs = {
            "bench": run("bankclient --bench --clients 1 --requests 5 --history history.jsonl", PAXOS_TOKEN=token),
            "rejection": run("bankclient balance 1", succeeds=False, PAXOS_TOKEN=f"{token}x"),
            "metrics": cluster.apis[cluster.members[0]].metrics(),
        }
        for command in (
            "export-recording recording.html",
            "trace",
            "audit",
            "user list",
            "backup ../state.backup",
            "export ../state.backup",
        ):
            outputs[command] = run(f"{ctl} {command}")
    for path in (
        *shared.iterdir(),
        *map(cluster.log_path, cluster.members),
        *cluster.directory.glob("data/*/audit.json"),
    ):
        outputs[str(path)] = path.read_text()

    certs = cluster.directory / "certs"
    tokens = [token, derive_token(Identity(certs / "operator.crt").credentials.principal.cluster, "ann", PASSWORD)]
    hashes = [hash_token(token) for token in tokens]
    database = b"".join(path.read_bytes() for path in cluster.directory.glob("data/*/node.db*"))
    assert all(digest.encode() in database for digest in hashes), "the test must search for the real hashes"
    # Search for prefixes, because recordings and logs truncate long values.
    secrets = ["PRIVATE KEY", *(secret[:16] for secret in (PASSWORD, *tokens, *hashes))]
    assert [(name, secret) for name, text in outputs.items() for secret in secrets if secret in text] == []
    for path in (tmp_path / "state.backup", *certs.glob("*.key"), *cluster.directory.glob("data/*")):
        assert path.stat().st_mode & 0o077 == 0, path


def test_git_and_distributions_exclude_private_files(tmp_path: Path) -> None:
    """Hatch applies .gitignore, so the same patterns protect commits, wheels and source distributions."""
    project = tmp_path / "project"
    shutil.copytree(ROOT / "paxos_twisted/plugin", project / "paxos_twisted/plugin")
    for name in (".gitignore", "pyproject.toml", "README.md", "LICENSE", "paxos_twisted/__init__.py"):
        shutil.copy(ROOT / name, project / name)
    for path in (project / parent / name for parent in (".", "paxos_twisted") for name in PRIVATE_FILES):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(PASSWORD)
    subprocess.run([sys.executable, "-m", "hatchling", "build"], cwd=project, check=True)
    shared = tmp_path / "shared"
    for command in (["init", "--quiet"], ["add", "."], ["checkout-index", "--all", f"--prefix={shared}/git/"]):
        subprocess.run(["git", *command], cwd=project, check=True)
    shutil.unpack_archive(next(project.glob("dist/*.whl")), shared / "wheel", "zip")
    files = {str(path.relative_to(shared)): path.read_bytes() for path in shared.rglob("*") if path.is_file()}
    files |= read_tar(next(project.glob("dist/*.tar.gz")))
    assert [name for name, content in files.items() if content == PASSWORD.encode()] == []


def read_tar(path: Path) -> dict[str, bytes]:
    """Return the contents of an archive's files by name."""
    with tarfile.open(path) as archive:
        return {member.name: file.read() for member in archive if (file := archive.extractfile(member))}
