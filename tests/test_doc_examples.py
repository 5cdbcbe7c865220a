"""Run the `console`, `sh` and `python` examples of each documentation page in a fresh directory.

In a `console` block, lines that start with `$` are run, long-running commands in the background. An `sh` block runs as
a script. A `python` block that starts with `# NAME.py` is saved under that name.

The comment `<!-- not run: REASON -->` skips the next block, or the whole page if it is the first line. `<!-- answer:
TEXT -->` supplies the input for prompts.

The environment contains only the wheel and its dependencies. Two guides also get the packages that they name.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

import pytest

from tests.environments import build_wheel, install_wheel

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", *sorted({*(ROOT / "docs").rglob("*.md"), *ROOT.glob("*/README.md")})]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
SCRIPTS = PROJECT["scripts"]
ETCD_PAGES: Final = ROOT / "docs" / "etcd.md", ROOT / "docs" / "coordination.md"

RUNNABLE_LANGUAGES: Final = ("console", "sh", "python")
NOT_RUN: Final = "<!-- not run: "
BLOCK: Final = re.compile(
    rf"(?P<not_run>{NOT_RUN}[^\n]+ -->\n)?(<!-- answer: (?P<answer>[^\n]+) -->\n)?"
    r"^```(?P<kind>\w+)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
PAGE_TIMEOUT_S: Final = 1200
"""The timeout per page. The slowest page takes one minute, or five on a busy host."""

BACKGROUND_COMMANDS: Final = {
    r"paxosnode|paxosctl archive \w": "",
    "paxoscluster auction-server": "server . is ready",
    "paxoscluster ui": "Ctrl-C to stop",
    "paxosctl status --watch": "leader",
    "paxosctl prometheus-sd": "nodes 1, 2, 3",
    "prometheus": "Server is ready",
}
"""Patterns for long-running commands, each with the output that indicates readiness."""

SCRIPT_PREAMBLE: Final = """\
set -emu -o pipefail
trap 'echo "this failed: $BASH_COMMAND" >&2' ERR
"""


class CodeBlock(NamedTuple):
    """A fenced code block in a documentation page."""

    line: int
    language: str
    text: str
    is_runnable: bool
    answer: str | None
    not_run_comment: str
    """The comment that says why the block is not runnable here, and which test runs it instead, or ""."""


def parse_blocks(page: Path) -> Iterator[CodeBlock]:
    """Yield the page's shell and Python blocks in order."""
    text = page.read_text(encoding="utf-8")
    for match in BLOCK.finditer(text):
        if match["kind"] in RUNNABLE_LANGUAGES:
            is_runnable = not (match["not_run"] or text.startswith(NOT_RUN))
            line = text.count("\n", 0, match.start()) + 1
            yield CodeBlock(line, match["kind"], match["text"], is_runnable, match["answer"], match["not_run"] or "")


def to_bash(block: CodeBlock) -> str:
    """Translate a code block to a bash script."""
    if file := re.match(r"# (\w+\.py)\n", block.text):
        return f"cat >{file[1]} <<'END OF THE BLOCK'\n{block.text}END OF THE BLOCK\n"
    if block.language == "python":
        return f"python - <<'END OF THE BLOCK'\n{block.text}END OF THE BLOCK\n"
    if block.language == "sh":
        return block.text
    commands = re.findall(r"^\$ ((?:.*\\\n)*.*\n)", block.text, re.MULTILINE)
    if block.answer is None:
        return "".join(map(adapt_command, commands))
    return "".join(f"{{ {adapt_command(command)}}} < <(yes '{block.answer}')\n" for command in commands)


def adapt_command(command: str) -> str:
    """Adapt an interactive command so that it runs unattended."""
    if command.startswith("prometheus") and not shutil.which("prometheus"):
        return ""
    for pattern, ready_text in BACKGROUND_COMMANDS.items():
        if re.match(pattern, command):
            log = f"{crc32(command.encode())}.log"  # Repeated commands differ in their comments.
            wait = f"until grep -qs '{ready_text}' {log}; do kill -0 $!; sleep 0.1; done\n" if ready_text else ""
            return f"{{ {command}}} >{log} 2>&1 &\n{wait}"
    # A busy host may miss the timing target.
    if report := re.match(r"paxoscluster failover .*--report (\S+)", command):
        return f"{{ {command}}} || grep -m 1 verdict {report[1]}/report.json | grep 'over limit'\n"
    if command == "paxosctl config generate --out cluster.yml\n":  # Other examples use the default ports.
        return f"{command.rstrip()} --base-port $((PAXOS_BASE_PORT + 90))\n"
    if command.startswith("paxoscluster up --application etcd"):  # The reader pastes the printed variables.
        timeouts = "export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s"
        return f"{command.rstrip()} --detach | grep 'export ETCDCTL' >etcd.env\n. ./etcd.env\n{timeouts}\n"
    if command.startswith("paxoscluster up"):
        return command.replace("paxoscluster up", "paxoscluster up --detach", 1)
    return command


def kill_processes_in(directory: Path) -> None:
    """Kill every process whose working directory is under `directory`."""
    killed_any = True
    while killed_any:
        killed_any = False
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # The process has exited or belongs to another user.
                if Path(os.readlink(process / "cwd")).is_relative_to(directory):
                    os.kill(int(process.name), signal.SIGKILL)
                    killed_any = True


RUNNABLE_BLOCKS = {page: [block for block in parse_blocks(page) if block.is_runnable] for page in PAGES}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(ROOT, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a new environment and return its interpreter."""
    return install_wheel(wheel, tmp_path_factory.mktemp("environment") / "venv")


@pytest.mark.integration
@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=pytest.mark.stage("core" if page == ROOT / "README.md" else "examples"))
        for page in PAGES
        if RUNNABLE_BLOCKS[page]
    ],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_page_examples_run_successfully(page: Path, wheel: Path, python: Path, tmp_path: Path) -> None:
    if page in ETCD_PAGES:
        if not (shutil.which("etcdctl") and shutil.which("curl")):
            pytest.skip("requires etcdctl and curl")
        python = install_wheel(wheel, tmp_path / "venv", [*PROJECT["optional-dependencies"]["etcd"], "etcd3gw"])
    directory = tmp_path / "here"
    programs = directory / ".venv" / "bin"
    programs.mkdir(parents=True)
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy2(ROOT / name, directory)
    shutil.copytree(ROOT / "requirements", directory / "requirements")
    for name in (".ready", "bin/activate"):  # Make the environment look already set up.
        (directory / ".venv" / name).touch()
    for name, entry_point in (SCRIPTS | {"twistd": "twisted.scripts.twistd:run"}).items():
        module, function = entry_point.split(":")
        (programs / name).write_text(f"#!{python}\nfrom {module} import {function}\n{function}()\n")
    (programs / "python").write_text(f'#!/bin/sh\nexec {python} "$@"\n')
    for program in programs.iterdir():
        program.chmod(0o755)
    scripts = [f"echo '--- {page.name}:{block.line}' >&2\n{to_bash(block)}" for block in RUNNABLE_BLOCKS[page]]
    inherited_names = ("PAXOS_TEST_RUN", "PAXOS_BASE_PORT")  # see conftest.py
    base_env = {name: os.environ[name] for name in inherited_names}
    output_path = tmp_path / "said"
    try:
        with output_path.open("w") as output:
            result = subprocess.run(
                ["timeout", "--signal=KILL", str(PAGE_TIMEOUT_S), "bash", "-c", SCRIPT_PREAMBLE + "".join(scripts)],
                cwd=directory,
                env=base_env | {"PATH": f"{programs}:/usr/bin:/bin", "HOME": str(directory), "PAXOS_TIMEOUT": "60s"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Keep password prompts away from the developer's terminal.
                check=False,
            )
    finally:
        kill_processes_in(directory)
    logs = "".join(f"\n--- {log.name}\n{log.read_text()[-600:]}" for log in sorted(directory.glob("*.log")))
    assert result.returncode == 0, f"{output_path.read_text()}{logs}"


def test_shell_examples_use_a_runnable_language() -> None:
    """Commands in a block with a missing or different language would silently go untested."""
    for page in PAGES:
        for match in re.finditer(r"^```(.*)\n((?:\$|paxos\w+|\w+client|make) .*)", page.read_text(), re.MULTILINE):
            assert match[1] in RUNNABLE_LANGUAGES, f"{page.relative_to(ROOT)}: {match[0]}"
