"""Helpers that run a variant of a test program against a workload."""

import asyncio
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted_lab.commands.maelstrom import WORKLOADS
from paxos_twisted_lab.maelstrom.cases import CaseResult, run_case
from paxos_twisted_lab.maelstrom.plan import RunPlan
from paxos_twisted_lab.maelstrom.services import SERVICES

NODES = Path(__file__).parent / "programs" / "basic_nodes.py"

SEEDS = range(int(os.environ.get("MAELSTROM_SEEDS", "1")))


async def run_node(
    directory: Path,
    workload: str,
    name: str,
    command: Sequence[str] = (sys.executable, "-S", str(NODES)),
    **fields: Any,
) -> CaseResult:
    plan = RunPlan(WORKLOADS[workload], ("partition",), 3, 1, rate=80, time_limit_s=1.5, services=SERVICES)
    plan = plan._replace(**fields)
    return await run_case(plan.nemeses[0], [*command, name], plan, directory / workload / name / str(plan.seed))


async def find_failure(directory: Path, workload: str, name: str, **fields: Any) -> CaseResult:
    """Run longer tests until one fails, because a busy host may send too few requests to trigger the bug."""
    for seconds in (1, 2, 4, 8, 16):
        result = await run_node(directory, workload, name, time_limit_s=seconds, seed=seconds, **fields)
        if result.verdict is Verdict.VIOLATION:
            break
    return result


def run_concurrently(*cases: Any) -> list[CaseResult]:
    async def gather() -> list[CaseResult]:
        return await asyncio.gather(*cases)

    return asyncio.run(gather())
