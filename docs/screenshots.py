"""Generate SVG screenshots of the client programs.

Each scene starts a temporary cluster and drives real clients in pseudoterminals. Their output is rendered by the pyte
terminal emulator. Run `make screenshots` for all scenes, or `python docs/screenshots.py chat` for one. Requires the dev
and docs dependency groups.
"""

import os
import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import pexpect
import pyte
from rich.console import Console
from rich.style import Style
from rich.text import Text

from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.report.console_svg import save_svg

DOCS: Final = Path(__file__).parent

COLUMNS: Final = 96
ROWS: Final = 24
BASE_PORT: Final = 7101
"""The port used in the documentation. Other ports are chosen if it is in use."""

EXPECT_TIMEOUT_S: Final = 30.0
SETTLE_S: Final = 0.3
"""Time allowed for a program to finish redrawing."""

COLOR_ALIASES: Final = {"brown": "yellow", "brightbrown": "bright_yellow", "bfightmagenta": "bright_magenta"}
"""Color names that differ between pyte and Rich."""


class Screen(pyte.Screen):  # type: ignore[misc]
    """A pyte screen that stores the unsupported dim attribute as blink, which the clients never use."""

    def __init__(self, reply: Callable[[str], object]) -> None:
        super().__init__(COLUMNS, ROWS)
        self._reply = reply

    def select_graphic_rendition(self, *attributes: int, private: bool = False) -> None:
        """Apply an SGR sequence, translating dim to blink."""
        if private:
            return  # A keyboard mode query, not a style.
        if attributes[:1] not in {(38,), (48,)}:  # In an extended color sequence, 2 does not mean dim.
            attributes = tuple(5 if number == 2 else number for number in attributes)
            if 22 in attributes:
                attributes += (25,)
        super().select_graphic_rendition(*attributes)

    def write_process_input(self, data: str) -> None:
        """Reply to a terminal query, such as a request for the cursor position."""
        self._reply(data)


class TerminalSession:
    """A client program running in an emulated terminal."""

    def __init__(self, cluster: LocalCluster, program: str, *arguments: str) -> None:
        """Start `program`. Its command line becomes the screenshot title."""
        self.title = " ".join([program, *arguments])
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PAXOS_", "NO_COLOR"))}
        home = tempfile.mkdtemp(dir=cluster.directory)  # Give each session its own input history.
        overrides = {"TERM": "xterm-256color", "XDG_STATE_HOME": home, "PAXOS_CONFIG": str(cluster.config_path)}
        self._child: Any = pexpect.spawn(
            sys.executable,
            ["-c", f"from paxos_twisted_client.cli.{program} import main; main()", *arguments],
            env=inherited | overrides,
            dimensions=(ROWS, COLUMNS),
        )
        self._screen = Screen(self._child.send)
        self._stream = pyte.ByteStream(self._screen)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._child.close(force=True)

    def type(self, text: str) -> None:
        """Send keystrokes to the program."""
        self._child.send(text)

    def send_line(self, line: str, expected: str) -> None:
        """Enter a line and wait for the `expected` pattern."""
        self.type(f"{line}\r")
        self.expect(expected)

    def expect(self, pattern: str) -> None:
        """Wait until `pattern` appears on the screen, then let the program finish drawing.

        Raises:
            TimeoutError: The pattern did not appear.
        """
        deadline = time.monotonic() + EXPECT_TIMEOUT_S
        while not re.search(pattern, "\n".join(self._screen.display)):
            if time.monotonic() > deadline:
                screen = "\n".join(self._screen.display)
                raise TimeoutError(f"{self.title} did not show {pattern!r}, but:\n{screen}")
            self._read(SETTLE_S)
        self.read_for(SETTLE_S)

    def read_for(self, seconds: float) -> None:
        """Feed the program's output to the emulator for `seconds`."""
        deadline = time.monotonic() + seconds
        while (remaining := deadline - time.monotonic()) > 0:
            self._read(remaining)

    def _read(self, seconds: float) -> None:
        try:
            self._stream.feed(self._child.read_nonblocking(65536, timeout=seconds))
        except pexpect.TIMEOUT:
            pass
        except pexpect.EOF:
            time.sleep(seconds)

    def save_screenshot(self, name: str) -> None:
        """Save the screen as an SVG file, without trailing blank lines."""
        lines = [self._render_line(row) for row in range(ROWS)]
        while lines and not lines[-1].plain.strip():
            lines.pop()
        with Path(os.devnull).open("w", encoding="utf-8") as devnull:
            console = Console(file=devnull, record=True, width=COLUMNS, highlight=False, force_terminal=True)
            for line in lines:
                console.print(line, no_wrap=True, crop=True)
            save_svg(console, DOCS / "images" / f"{name}.svg", self.title)
        print(f"docs/images/{name}.svg")

    def _render_line(self, row: int) -> Text:
        line, cursor = Text(), self._screen.cursor
        for column in range(COLUMNS):
            cell = self._screen.buffer[row][column]
            is_cursor = (row, column) == (cursor.y, cursor.x) and not cursor.hidden
            line.append(cell.data, _style(cell, is_cursor=is_cursor))
        return line


def _style(cell: Any, *, is_cursor: bool) -> Style:
    def convert_color(name: str) -> str | None:
        if name == "default":
            return None
        if re.fullmatch("[0-9a-f]{6}", name):
            return f"#{name}"
        return COLOR_ALIASES.get(name) or name.replace("bright", "bright_")

    return Style(
        color=convert_color(cell.fg),
        bgcolor=convert_color(cell.bg),
        bold=cell.bold,
        dim=cell.blink,
        italic=cell.italics,
        underline=cell.underscore,
        reverse=cell.reverse or is_cursor,
    )


@contextmanager
def running_cluster(application: str) -> Iterator[LocalCluster]:
    """Yield a temporary three-node cluster that is ready to serve."""
    with tempfile.TemporaryDirectory(prefix="screenshots-") as directory:
        cluster = LocalCluster.create(Path(directory) / "local", application=application, base_port=BASE_PORT)
        with cluster:
            cluster.start()
            cluster.wait_ready()
            cluster.leader()
            yield cluster


# Scenes


def capture_chat() -> None:
    """Capture a chat conversation that continues across a failover."""
    with running_cluster("chat") as cluster, ExitStack() as sessions:
        bob = sessions.enter_context(TerminalSession(cluster, "chatclient", "--name", "bob"))
        bob.expect("no messages yet")
        bob.send_line("good morning", "bob: good morning")
        bob.send_line("the talk about consensus begins at ten, room 4", "begins at ten")
        cleo = sessions.enter_context(TerminalSession(cluster, "chatclient", "--name", "cleo"))
        cleo.expect("begins at ten")
        cleo.send_line("I'll save a chair for ann", "cleo: I'll save")
        ann = sessions.enter_context(TerminalSession(cluster, "chatclient", "--name", "ann"))
        ann.expect("save a chair")
        ann.send_line("thank you! I am on the train", "ann: thank you")
        bob.send_line(
            "shall we see whether this chat survives its leader?", "ann: thank you.*(.|\n)*survives its leader"
        )
        ann.expect("survives its leader")
        cluster.kill(cluster.leader())
        ann.expect("reconnecting")
        cluster.leader()
        cleo.send_line("a node was killed just now, and here we are", "here we are")
        ann.expect("here we are")
        ann.send_line("nothing lost on my side", "ann: nothing lost")
        ann.send_line("/who", "recent authors")
        ann.type("see you at te")
        ann.read_for(SETTLE_S)
        ann.save_screenshot("chat-screen")


def capture_auction() -> None:
    """Capture an auction with two bidders."""
    with running_cluster("auction") as cluster, ExitStack() as sessions:
        bob = sessions.enter_context(TerminalSession(cluster, "auctionclient", "--id", "bob", "--auction", "vase"))
        ann = sessions.enter_context(TerminalSession(cluster, "auctionclient", "--id", "ann", "--auction", "vase"))
        for session in (ann, bob):
            session.expect("use /start")
        bob.send_line("/start 15s", "the auction is open")
        ann.expect("the auction is open")
        ann.send_line("100", "success: 100")
        bob.send_line("120", "success: 120")
        ann.expect("120 by bob")
        ann.send_line("110", "fail: 110")
        ann.send_line("150", "success: 150")
        ann.send_line("who is winning?", "you lead")
        ann.type("2")
        ann.read_for(SETTLE_S)
        ann.save_screenshot("auction-screen")


def capture_bank() -> None:
    """Capture an interactive `bankclient` session with a failover between two transactions."""
    with running_cluster("bank") as cluster, TerminalSession(cluster, "bankclient") as ann:
        ann.expect("bank>")
        ann.send_line("deposit 17 100", "balance 100")
        ann.send_line("w 17 250", "rejected")
        ann.send_line("", "account:")
        ann.send_line("17", r"transaction \(")
        ann.send_line("transfer", "to account:")
        ann.send_line("4711", "amount:")
        ann.send_line("30", "balance 30")
        cluster.kill(cluster.leader())
        ann.send_line("balance 17", r"balance 17(.|\n)*balance 70 +\(")
        ann.send_line("status", "median")
        ann.save_screenshot("bankclient-prompt")


SCENES: Final[dict[str, Callable[[], None]]] = {"chat": capture_chat, "auction": capture_auction, "bank": capture_bank}


def main(names: Sequence[str]) -> None:
    """Capture the named scenes, or all scenes if none is named."""
    for name in names or tuple(SCENES):
        if name not in SCENES:
            sys.exit(f"unknown scene {name!r}; expected one of {', '.join(SCENES)}")
        SCENES[name]()


if __name__ == "__main__":
    main(sys.argv[1:])
