"""Run the `console`, `sh` and `python` examples of each documentation page in a fresh directory.

In a `console` block, lines that start with `$` are run, long-running commands in the background. An `sh` block runs as
a script. A `python` block that starts with `# NAME.py` is saved under that name.

The comment `<!-- not run: REASON -->` skips the next block, or the whole page if it is the first line. `<!-- answer:
TEXT -->` supplies the input for prompts.

The environment contains only the wheel and its dependencies.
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

from tests.environments import build, install

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", *sorted({*(ROOT / "docs").rglob("*.md"), *ROOT.glob("*/README.md")})]
SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]

IN_REPOSITORY: Final = ROOT / "prometheus" / "README.md"
"""The page whose examples use files that are not in the wheel."""

KINDS: Final = ("console", "sh", "python")
NOT_RUN: Final = "<!-- not run: "
BLOCK: Final = re.compile(
    rf"(?P<not_run>{NOT_RUN}[^\n]+ -->\n)?(<!-- answer: (?P<answer>[^\n]+) -->\n)?"
    r"^```(?P<kind>\w+)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
LIMIT_S: Final = 1200
"""The timeout per page. The slowest page takes one minute, or five on a busy host."""

UNTIL_CTRL_C: Final = {
    r"paxosnode|paxosctl archive \w": "",
    "paxoscluster page": "ctrl-C stops it",
    "paxosctl status --watch": "leader",
    "paxosctl targets": "nodes 1, 2, 3",
    "prometheus": "Server is ready",
}
"""Patterns for long-running commands, each with the output that indicates readiness."""

BEGIN: Final = """\
set -emu -o pipefail
trap 'echo "this failed: $BASH_COMMAND" >&2' ERR
"""


class Block(NamedTuple):
    """A fenced code block in a documentation page."""

    line: int
    kind: str
    text: str
    is_run: bool
    answer: str | None


def blocks(page: Path) -> Iterator[Block]:
    """Yield the page's shell and Python blocks in order."""
    text = page.read_text(encoding="utf-8")
    for found in BLOCK.finditer(text):
        if found["kind"] in KINDS:
            is_run = not (found["not_run"] or text.startswith(NOT_RUN))
            yield Block(text.count("\n", 0, found.start()) + 1, found["kind"], found["text"], is_run, found["answer"])


def script(block: Block) -> str:
    """Translate a code block to a bash script."""
    if file := re.match(r"# (\w+\.py)\n", block.text):
        return f"cat >{file[1]} <<'END OF THE BLOCK'\n{block.text}END OF THE BLOCK\n"
    if block.kind == "python":
        return f"python - <<'END OF THE BLOCK'\n{block.text}END OF THE BLOCK\n"
    if block.kind == "sh":
        return block.text
    commands = re.findall(r"^\$ ((?:.*\\\n)*.*\n)", block.text, re.MULTILINE)
    if block.answer is None:
        return "".join(map(typed, commands))
    return "".join(f"{{ {typed(command)}}} < <(yes '{block.answer}')\n" for command in commands)


def typed(command: str) -> str:
    """Adapt an interactive command so that it runs unattended."""
    if command.startswith("prometheus") and not shutil.which("prometheus"):
        return ""
    for pattern, words in UNTIL_CTRL_C.items():
        if re.match(pattern, command):
            log = f"{crc32(command.encode())}.log"
            wait = f"until grep -qs '{words}' {log}; do kill -0 $!; sleep 0.1; done\n" if words else ""
            return f"{{ {command}}} >{log} 2>&1 &\n{wait}"
    # A busy host may miss the timing target.
    if report := re.match(r"paxoscluster failover .*--report (\S+)", command):
        return f"{{ {command}}} || grep -m 1 verdict {report[1]}/report.json | grep missed\n"
    if command == "paxosctl config make --out cluster.yml\n":  # Other examples use the default ports.
        return f"{command.rstrip()} --base-port $((PAXOS_BASE_PORT + 90))\n"
    if command.startswith("paxoscluster up"):
        return command.replace("paxoscluster up", "paxoscluster up --detach", 1)
    return command


def end_all_in(folder: Path) -> None:
    """Kill every process whose working directory is under `directory`."""
    left = True
    while left:
        left = False
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # The process has exited or belongs to another user.
                if Path(os.readlink(process / "cwd")).is_relative_to(folder):
                    os.kill(int(process.name), signal.SIGKILL)
                    left = True


RUN = {page: [block for block in blocks(page) if block.is_run] for page in PAGES}


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a new environment and return its interpreter."""
    return install(build(ROOT, tmp_path_factory.mktemp("wheel")), tmp_path_factory.mktemp("environment") / "venv")


@pytest.mark.integration
@pytest.mark.parametrize("page", [page for page in PAGES if RUN[page]], ids=lambda page: str(page.relative_to(ROOT)))
def test_what_a_page_says_works_as_typed(page: Path, python: Path, tmp_path: Path) -> None:
    folder = tmp_path / "here"
    programs = folder / ".venv" / "bin"
    programs.mkdir(parents=True)
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy2(ROOT / name, folder)
    shutil.copytree(ROOT / "requirements", folder / "requirements")
    for name in (".ready", "bin/activate"):  # Make the environment look already set up.
        (folder / ".venv" / name).touch()
    if page == IN_REPOSITORY:
        shutil.copytree(ROOT / "prometheus" / "rules", folder / "prometheus" / "rules")
        shutil.copy(ROOT / "prometheus" / "prometheus.yml", folder / "prometheus")
    for name, place in (SCRIPTS | {"twistd": "twisted.scripts.twistd:run"}).items():
        module, function = place.split(":")
        (programs / name).write_text(f"#!{python}\nfrom {module} import {function}\n{function}()\n")
    (programs / "python").write_text(f'#!/bin/sh\nexec {python} "$@"\n')
    for program in programs.iterdir():
        program.chmod(0o755)
    marked = [f"echo '--- {page.name}:{block.line}' >&2\n{script(block)}" for block in RUN[page]]
    ours = ("PAXOS_TEST_RUN", "PAXOS_BASE_PORT")  # see conftest.py
    clean = {name: os.environ[name] for name in ours}
    said = tmp_path / "said"
    try:
        with said.open("w") as output:
            done = subprocess.run(
                ["timeout", "--signal=KILL", str(LIMIT_S), "bash", "-c", BEGIN + "".join(marked)],
                cwd=folder,
                env=clean | {"PATH": f"{programs}:/usr/bin:/bin", "HOME": str(folder), "PAXOS_TIMEOUT": "60s"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Keep password prompts away from the developer's terminal.
                check=False,
            )
    finally:
        end_all_in(folder)
    logs = "".join(f"\n--- {log.name}\n{log.read_text()[-600:]}" for log in sorted(folder.glob("*.log")))
    assert done.returncode == 0, f"{said.read_text()}{logs}"


def test_shell_commands_are_in_blocks_that_are_run() -> None:
    """Commands in a block with a missing or different language would silently go untested."""
    for page in PAGES:
        for found in re.finditer(r"^```(.*)\n((?:\$|paxos\w+|\w+client|make) .*)", page.read_text(), re.MULTILINE):
            assert found[1] in KINDS, f"{page.relative_to(ROOT)}: {found[0]}"
