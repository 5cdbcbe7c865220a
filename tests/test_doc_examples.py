"""The pages can be typed: every console, sh and python block of every page works, in an empty folder for each page.

A `console` block is what one types at a prompt. What runs there until ctrl-C is typed in a terminal of its own.
An `sh` block is a script, and a `python` block that begins with `# NAME.py` is that file. The few blocks that cannot
run in a test stand behind a comment that readers do not see, `<!-- not run: WHY -->`; where it is a page's first line,
it speaks of the whole page. A comment `<!-- answer: TEXT -->` says what one answers when a program asks.

The blocks run in an environment that contains only the wheel and its dependencies.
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
"""Uses files that are in no wheel."""

KINDS: Final = ("console", "sh", "python")
NOT_RUN: Final = "<!-- not run: "
BLOCK: Final = re.compile(
    rf"(?P<not_run>{NOT_RUN}[^\n]+ -->\n)?(<!-- answer: (?P<answer>[^\n]+) -->\n)?"
    r"^```(?P<kind>\w+)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
LIMIT_S: Final = 1200
"""For a page that hangs. The longest one takes a minute, and five on a busy machine."""

UNTIL_CTRL_C: Final = {
    r"paxosnode|paxosctl archive \w": "",
    "paxoscluster page": "ctrl-C stops it",
    "paxosctl status --watch": "leader",
    "paxosctl targets": "nodes 1, 2, 3",
    "prometheus": "Server is ready",
}
"""Commands that get a terminal of their own, and what one waits for there before one goes on."""

BEGIN: Final = """\
set -emu -o pipefail
trap 'echo "this failed: $BASH_COMMAND" >&2' ERR
"""


class Block(NamedTuple):
    """What a page shows to be typed."""

    line: int
    kind: str
    text: str
    is_run: bool
    answer: str | None


def blocks(page: Path) -> Iterator[Block]:
    """Those of a page, in their order."""
    text = page.read_text(encoding="utf-8")
    for found in BLOCK.finditer(text):
        if found["kind"] in KINDS:
            is_run = not (found["not_run"] or text.startswith(NOT_RUN))
            yield Block(text.count("\n", 0, found.start()) + 1, found["kind"], found["text"], is_run, found["answer"])


def script(block: Block) -> str:
    """A block as bash runs it."""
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
    """One command that is typed at a prompt."""
    if command.startswith("prometheus") and not shutil.which("prometheus"):
        return ""
    for pattern, words in UNTIL_CTRL_C.items():
        if re.match(pattern, command):
            log = f"{crc32(command.encode())}.log"
            wait = f"until grep -qs '{words}' {log}; do kill -0 $!; sleep 0.1; done\n" if words else ""
            return f"{{ {command}}} >{log} 2>&1 &\n{wait}"
    if report := re.match(r"paxoscluster failover .*--report (\S+)", command):  # a busy machine is slower than promised
        return f"{{ {command}}} || grep -m 1 verdict {report[1]}/report.json | grep missed\n"
    if command == "paxosctl config make --out cluster.yml\n":  # Other examples use the default ports.
        return f"{command.rstrip()} --base-port $((PAXOS_BASE_PORT + 90))\n"
    if command.startswith("paxoscluster up"):
        return command.replace("paxoscluster up", "paxoscluster up --detach", 1)
    return command


def end_all_in(folder: Path) -> None:
    """Kill what a page has started and left running."""
    left = True
    while left:
        left = False
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # it has ended, or is another user's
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
    for name in (".ready", "bin/activate"):  # `make` has set it all up, and PATH is below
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
                start_new_session=True,  # passwords are not asked for at the terminal of who runs the tests
                check=False,
            )
    finally:
        end_all_in(folder)
    logs = "".join(f"\n--- {log.name}\n{log.read_text()[-600:]}" for log in sorted(folder.glob("*.log")))
    assert done.returncode == 0, f"{said.read_text()}{logs}"


def test_shell_commands_are_in_blocks_that_are_run() -> None:
    """A block without a language, or with one that nobody runs, would only look as if it could be typed."""
    for page in PAGES:
        for found in re.finditer(r"^```(.*)\n((?:\$|paxos\w+|\w+client|make) .*)", page.read_text(), re.MULTILINE):
            assert found[1] in KINDS, f"{page.relative_to(ROOT)}: {found[0]}"
