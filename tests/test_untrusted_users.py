"""Other users of a host control neither our directories nor the code that we import."""

import contextlib
import gzip
import os
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from paxos_twisted.cli.backup_commands import _write_atomically
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.ownership import check_protected
from paxos_twisted.common.types import Slot
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.storage.backup import BackupHeader, BackupTrailer
from paxos_twisted_lab.local.processes import spawn

pytestmark = pytest.mark.requires(root=True)

ANSIBLE = Path(__file__).parents[1] / "ansible"
CONFIG = "cluster: a\napplication: {}\nsecurity: plaintext\nnodes: [{{id: 1, address: '127.0.0.1:1', data_dir: d}}]\n"
FOREIGN, WRITABLE = "belongs to another user", "is writable by other users"


@pytest.fixture
def public() -> Iterator[Path]:
    """Work in a directory like /tmp. Unlike `tmp_path`, it has no private parent."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name, contextlib.chdir(name):
        os.chmod(name, 0o1777)
        Path("planted.py").write_text(f"open('{name}/ran', 'w').close()")
        yield Path(name)


def shell(script: str) -> str:
    script = f"exec 2>&1; umask 022; PATH={Path(sys.executable).parent}:$PATH; {script}"
    return subprocess.run(script, shell=True, input="", capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize(
    ("setup", "problem"),
    [
        ("chown 54321 a/b/c", FOREIGN),
        ("chown 54321 a/b; rmdir a/b/c", FOREIGN),
        ("chown nobody a", FOREIGN),
        ("mv a x; ln -s x a; chown -h 54321 a", FOREIGN),
        ("mkdir x; mv a/b x; ln -s ../x/b a/b; chown 54321 x", FOREIGN),
        ("mv a y; mkdir x; ln -s ../y x/hop; ln -s $PWD/x/hop a; chown 54321 x", FOREIGN),
        ("chmod 777 a", WRITABLE),
        ("chmod 1777 a/b/c", WRITABLE),
        ("chgrp users a; chmod 775 a", WRITABLE),
        ("rm -r a; ln -s a a", "symbolic links"),
        pytest.param("chmod -R 775 a", "", id="private group"),
        pytest.param("chmod 700 a; chgrp users a/b; chmod 775 a/b", "", id="private parent"),
        pytest.param("chown -R nobody a/b", "", id="NFS"),
        pytest.param("chown -R daemon a", "", id="service account"),
        pytest.param("chgrp staff a; chmod 775 a", "", id="trusted group"),
        pytest.param("mv a x; ln -s $PWD/x a", "", id="own link"),
    ],
)
def test_every_part_of_a_path_is_checked(public: Path, setup: str, problem: str) -> None:
    assert shell(f"mkdir -p a/b/c; {setup}") == ""
    with pytest.raises(OSError, match=problem) if problem else contextlib.nullcontext():
        check_protected(public / "a/b/c", ["daemon", "staff"])


@pytest.mark.parametrize("claim", [False, True])
def test_only_the_entry_in_a_public_directory_is_claimed(public: Path, claim: bool) -> None:
    check_protected(public / "state/data", claim=claim)
    assert (Path("state").exists(), Path("state/data").exists()) == (claim, False)


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (f"sh {ANSIBLE}/roles/backup/files/paxos-backup-verify $PWD", "specifies bank"),
        ("paxosctl restore *.backup all", "specifies bank"),
        ("paxosctl export *.backup", "unknown application"),
    ],
    ids=["test restore", "restore", "export"],
)
def test_backup_does_not_choose_the_code(public: Path, command: str, message: str) -> None:
    def encode(record: object) -> bytes:
        return len(body := msgspec.msgpack.encode(record)).to_bytes(4) + body

    data = encode(BackupHeader(LATEST_FORMAT, "", "a", "multipaxos", f"{public}/planted.py", Slot(0), 0))
    data += encode(BackupTrailer(compute_snapshot_digest(Slot(0), []), zlib.crc32(data)))
    Path("2099-01-01T000000Z.backup").write_bytes(gzip.compress(data))
    Path("cluster.yml").write_text(CONFIG.format("bank"))
    output = shell(f"PAXOS_CONFIG=cluster.yml {command}")
    assert not Path("ran").exists()
    assert message in output


@pytest.mark.parametrize("command", ["paxosctl status", "paxoscluster up", "paxoscluster down --dir clusters/local"])
def test_planted_configuration_is_not_loaded(public: Path, command: str) -> None:
    Path("clusters/local").mkdir(parents=True)
    for path in ("cluster.yml", "clusters/local/cluster.yml"):
        Path(path).write_text(CONFIG.format(public / "planted.py"))
    output = shell(f"chown -R 54321 *; unset PAXOS_CONFIG PAXOS_CLUSTER_DIR; {command}")
    assert not Path("ran").exists()
    assert "another user" in output and "Traceback" not in output


def test_child_does_not_import_from_the_working_directory(public: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", list(filter(None, sys.path)))
    spawn(["planted"], public / "log", die_with_parent=False)[0].wait()
    assert not Path("ran").exists()


def test_backup_is_not_written_to_a_planted_file(public: Path) -> None:
    shell("touch a.backup.unfinished; chown 54321 *")
    # With fs.protected_regular, the kernel refuses first.
    with pytest.raises(PermissionError), _write_atomically(public / "a.backup"):
        pass


@pytest.mark.ansible
def test_planted_directory_on_the_controller_stops_the_playbooks(public: Path) -> None:
    Path("hosts").write_text("[paxosnodes]\nnode1 ansible_host=10.0.0.1 paxosnode_id=1\n")
    options = f"-i {public}/hosts -e preflight_strict=no -e cluster_build_dir={public}/build"
    output = shell(f"install -d -o 54321 build; cd {ANSIBLE}; ansible-playbook check_inventory.yml {options}")
    assert f"{public}/build {FOREIGN}" in " ".join(output.split())


def test_wheels_do_not_keep_the_controllers_user_id(public: Path) -> None:
    shell("mkdir wheelhouse; touch pip-1.whl; tar -cf wheelhouse/a.tar --owner 4711 --mode 666 pip-1.whl")
    shell(f"sh {ANSIBLE}/roles/cluster/files/install.sh false {public}")
    assert shell("stat -c '%u %a' pip.whl") == "0 644\n"
