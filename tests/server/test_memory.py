"""Tests for the warning that the memory is too small for the state quota."""

from pathlib import Path

import pytest
from twisted.logger import LogLevel, capturedLogs

from paxos_twisted.common.limits import LIMITS, estimate_memory_mib
from paxos_twisted.common.memory_limit import MemoryLimit, find_memory_limit
from paxos_twisted.server.memory import MIB, MemoryCheck

DOCS = Path(__file__).resolve().parents[2] / "docs"
V1_UNLIMITED = "9223372036854771712"


@pytest.mark.parametrize(
    ("cgroups", "mount_root", "file_system", "files", "source"),
    [
        pytest.param(
            "0::/system.slice/node.service", "/", "cgroup2",
            {"system.slice/node.service/memory.max": MIB, "system.slice/memory.max": "max"},
            "system.slice/node.service/memory.max", id="v2 unit",
        ),
        pytest.param(
            "0::/a/b/c", "/", "cgroup2",
            {"a/b/c/memory.max": 2 * MIB, "a/b/memory.max": "max", "a/memory.max": MIB, "a/other/memory.max": 1},
            "a/memory.max", id="v2 ancestor",
        ),
        pytest.param(
            "0::/", "/", "cgroup2", {"memory.max": 2 * MIB, "memory.high": MIB}, "memory.high", id="v2 namespace"
        ),
        pytest.param(
            "5:cpu:/other\n4:blkio,memory:/a/b\n0::/other", "/", "cgroup",
            {"a/b/memory.limit_in_bytes": V1_UNLIMITED, "a/memory.limit_in_bytes": MIB, "other/memory.max": 1},
            "a/memory.limit_in_bytes", id="v1 ancestor",
        ),
        pytest.param(
            "4:memory:/my\\x2dpod/1", "/my\\134x2dpod/1", "cgroup", {"memory.limit_in_bytes": MIB},
            "memory.limit_in_bytes", id="v1 container",
        ),
        pytest.param(
            "4:memory:/pod/1", "/pod/1", "cgroup",
            {"memory.limit_in_bytes": V1_UNLIMITED, "memory.stat": f"rss 1\nhierarchical_memory_limit {MIB}"},
            "memory.stat", id="v1 hidden ancestor",
        ),
        pytest.param("0::/a", "/", "cgroup2", {"a/memory.max": "max"}, None, id="no limit"),
        pytest.param("0::/a", "/b", "cgroup2", {"memory.max": MIB}, None, id="mount of another cgroup"),
    ],
)  # fmt: skip
def test_lowest_limit_is_found(
    tmp_path: Path, cgroups: str, mount_root: str, file_system: str, files: dict[str, object], source: str | None
) -> None:
    (tmp_path / "cgroup").write_text(f"{cgroups}\n")
    (tmp_path / "mountinfo").write_text(
        "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"
        f"30 22 0:26 {mount_root} {tmp_path}/mount\\040point rw,nosuid shared:4 - {file_system} cgroup rw\n"
    )
    for name, content in files.items():
        file = tmp_path / "mount point" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{content}\n")
    limit = find_memory_limit(tmp_path)
    assert limit is not None
    if source is None:
        assert limit.source == "the host's memory"
    else:
        assert limit.size_bytes == MIB
        assert limit.source.endswith(f"mount point/{source}")


def test_host_memory_is_the_limit_without_proc(tmp_path: Path) -> None:
    limit = find_memory_limit(tmp_path / "missing")
    assert limit is not None
    assert limit.source == "the host's memory"


def test_warning_follows_the_quota_and_is_logged_once_per_change() -> None:
    check = MemoryCheck(MemoryLimit(3072 * MIB, "a cgroup"))
    warnings = []
    with capturedLogs() as events:
        for quota_mib in 512, 513, 513, 512:
            check.update(quota_mib * MIB)
            warnings.append(check.warning)
    assert [bool(warning) for warning in warnings] == [False, True, True, False]
    assert "a full quota of 513 MiB can need 3077 MiB, but the limit is 3072 MiB (a cgroup)" in warnings[1]
    assert [event["log_level"] for event in events] == [LogLevel.warn, LogLevel.info]


@pytest.mark.parametrize("page", ["guarantees.md", "production.md"])
def test_guides_state_the_estimate_for_the_default_quota(page: str) -> None:
    needed_gib = estimate_memory_mib(int(LIMITS.state_quota_mib)) / 1024
    assert f"{needed_gib:g} GiB per node for the default quota" in (DOCS / page).read_text()
