"""Runtime checks of the package layers. import-linter covers static imports, but cannot see dynamic ones."""

import re
from pathlib import Path

import pytest

from tests.cluster_tools import check_output, run


@pytest.mark.integration
def test_running_node_never_imports_the_lab_or_the_client(tmp_path: Path) -> None:
    try:
        # Detached nodes inherit the variable, and write every import to their logs.
        check_output("paxoscluster", "up", "--detach", cwd=tmp_path, env={"PYTHONVERBOSE": "1"})
        check_output("bankclient", "deposit", 1, 10, cwd=tmp_path)
        check_output("paxosctl", "verify", cwd=tmp_path)
    finally:
        run("paxoscluster", "down", cwd=tmp_path)
    logs = "".join(path.read_text() for path in tmp_path.rglob("*.log"))
    modules = set(re.findall(r"^import '(paxos_twisted[\w.]*)'", logs, re.MULTILINE))
    assert {"paxos_twisted.server.service", "paxos_twisted.apps.bank.state_machine"} <= modules
    assert {name.partition(".")[0] for name in modules} == {"paxos_twisted"}
