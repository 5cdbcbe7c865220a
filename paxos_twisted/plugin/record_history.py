"""A build hook that lists the commits of the source tree in the wheel's metadata, latest first.

The playbooks refuse to replace a release with an older one. Between two versions, only the history shows the order.
"""

import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class HistoryHook(BuildHookInterface):
    """Hatchling's entry point for a build hook."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add commits.txt, which is empty unless Git tracks the source tree."""
        command = ["git", "log", "--full-history", "--no-show-signature", "--format=%H", "--", "."]
        try:
            commits = subprocess.run(command, cwd=self.root, capture_output=True, check=True).stdout
        except OSError, subprocess.CalledProcessError:
            commits = b""
        self._scratch = tempfile.TemporaryDirectory()
        path = Path(self._scratch.name, "commits.txt")
        path.write_bytes(commits)
        build_data["extra_metadata"][str(path)] = path.name

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Delete the temporary file."""
        self._scratch.cleanup()
