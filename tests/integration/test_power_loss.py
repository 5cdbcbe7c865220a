"""A short run of `make power-loss`."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.integration
@pytest.mark.requires("mkfs.ext4", "mount", "unshare", root=True)
@pytest.mark.stage("core")
def test_acknowledged_writes_survive_power_loss() -> None:
    """Seven rounds cover bootstrap, a snapshot, its installation, a removal, an addition, a backup and a restore."""
    command = ["unshare", "--mount", sys.executable, "-m", "tests.integration.power_loss", "7"]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True, timeout=900)
