"""The parts of the wheel and the source archive that pyproject.toml cannot describe.

The wheel lists the commits of its source tree, latest first. The playbooks refuse to replace a release with an older
one, and between two versions, only the history shows the order.

The source archive keeps the collection's links, which Hatchling would follow. It would then leave out their targets.
"""

import gzip
import io
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ARCHIVED_HISTORY: Final = "paxos_twisted/plugin/commits.txt"
COLLECTIONS_DIR: Final = "ansible/collections"


def read_history(root: Path) -> bytes:
    """Return the commits of a source tree or an unpacked source archive. There are none unless Git has tracked it."""
    if (root / ARCHIVED_HISTORY).exists():
        return (root / ARCHIVED_HISTORY).read_bytes()
    command = ["git", "log", "--full-history", "--no-show-signature", "--format=%H", "--", "."]
    try:
        return subprocess.run(command, cwd=root, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        return b""


def append_collection(archive: Path, root: Path) -> None:
    """Add the collection to a source archive, with the owner and the time of the other members."""
    content = io.BytesIO(gzip.decompress(archive.read_bytes()))
    with tarfile.open(fileobj=content, mode="a") as tar:
        first = tar.getmembers()[0]

        def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
            return member.replace(mtime=first.mtime, uid=0, gid=0, uname="", gname="", deep=False)

        tar.add(root / COLLECTIONS_DIR, f"{first.name.partition('/')[0]}/{COLLECTIONS_DIR}", filter=normalize)
    archive.write_bytes(gzip.compress(content.getvalue(), mtime=0))


class Hook(BuildHookInterface):
    """Hatchling's entry point for a build hook."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the history."""
        self._scratch = tempfile.TemporaryDirectory()
        history = Path(self._scratch.name, "commits.txt")
        history.write_bytes(read_history(Path(self.root)))
        if self.target_name == "sdist":
            build_data["force_include"][str(history)] = ARCHIVED_HISTORY
        else:
            build_data["extra_metadata"][str(history)] = history.name

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Complete a source archive."""
        self._scratch.cleanup()
        if self.target_name == "sdist" and Path(self.root, COLLECTIONS_DIR).is_dir():
            append_collection(Path(artifact_path), Path(self.root))
