"""Generate the screenshots in docs/images from the real programs.

Interactive clients run in pseudoterminals, rendered by the pyte terminal emulator. The web UI runs in headless
Chromium. Run `make screenshots` for all scenes, or `python -m docs.screenshots chat` for one. Use an idle host, because
the images show measured latencies. Requires Chromium, Node.js, and the dev and docs dependency groups.
"""

import os
import re
import subprocess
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
from rich.style import Style
from rich.text import Text

from paxos_twisted.common.console import make_console
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.report.console_svg import save_svg
from tests.lab.webui.browser import CHROMIUM, Browser

DOCS: Final = Path(__file__).parent
IMAGES: Final = DOCS / "images"
BIN: Final = Path(sys.executable).parent

COLUMNS: Final = 96
ROWS: Final = 24
BASE_PORT: Final = 7100
"""Node 1 listens on the next port, as in the documentation."""

EXPECT_TIMEOUT_S: Final = 30.0
SETTLE_S: Final = 0.3
"""Time allowed for a program to finish redrawing."""
LOAD_S: Final = 4.0
"""Time allowed for traffic to accumulate in the live web UI."""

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
            console = make_console(file=devnull, record=True, width=COLUMNS, force_terminal=True)
            for line in lines:
                console.print(line, no_wrap=True, crop=True)
            save_svg(console, IMAGES / f"{name}.svg", self.title)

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


@contextmanager
def program_output(program: str, *arguments: str | Path) -> Iterator[Path]:
    """Run a program to completion in a temporary directory, and yield that directory."""
    with tempfile.TemporaryDirectory(prefix="screenshots-") as directory:
        result = subprocess.run([BIN / program, *arguments], cwd=directory, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            sys.exit(f"{program} exited with code {result.returncode}:\n{result.stdout}{result.stderr}")
        yield Path(directory)


@contextmanager
def running_ui(*arguments: str | Path) -> Iterator[str]:
    """Run `paxoscluster ui` and yield its URL."""
    command = [BIN / "paxoscluster", "ui", "--port", "0", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            yield server.stdout.readline().split()[0]
        finally:
            server.terminate()


@contextmanager
def open_page(url: str) -> Iterator[Browser]:
    """Yield a browser that has loaded the web UI at `url`, with animations disabled."""
    if CHROMIUM is None:
        sys.exit("this scene requires Chromium, which is not installed")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile, Browser(Path(profile)) as page:
        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
        page.open(url)
        page.wait("!!(window.page?.recording?.value ?? document.querySelector('.introduction'))")
        yield page


def click(page: Browser, selector: str) -> None:
    """Wait for an element and click it."""
    element = f"document.querySelector({selector!r})"
    page.wait(f"!!{element}")
    page.run(f"{element}.click()")


def seek_to_promise(page: Browser) -> None:
    """Pause playback while the last Promise message is in flight."""
    promise = "page.recording.value.messages.findLast(message => message.kind[0] === 'Promise')"
    click(page, ".events button")  # Selecting an event pauses playback.
    page.run(f"page.t.value = ({promise}.t + {promise}.arrivedAt) / 2")


def save_page(page: Browser, name: str) -> None:
    """Save the page as a PNG file once it has been redrawn."""
    page.run("document.activeElement.blur()")
    time.sleep(SETTLE_S)
    page.save_screenshot(IMAGES / f"{name}.png")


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


def capture_demo() -> None:
    """Capture the output of `make demo`."""
    with program_output("paxoscluster", "demo", "--svg", "demo.svg") as directory:
        (IMAGES / "demo.svg").write_bytes((directory / "demo.svg").read_bytes())


def capture_failover() -> None:
    """Extract the outage timeline from a failover report."""
    with program_output("paxoscluster", "failover", "--runs", "1", "--report", "report") as directory:
        figures = re.findall(
            r"<figure>(<svg.*?</svg>)", (directory / "report/index.html").read_text("utf-8"), re.DOTALL
        )
    svg = figures[0].replace("<svg", '<svg style="background:#fff"', 1)
    (IMAGES / "failover-kill.svg").write_text(f"{svg}\n", "utf-8")


def capture_recording() -> None:
    """Capture a simulated failover during phase 1."""
    with (
        program_output("paxossim", "record", "failover.html") as directory,
        open_page((directory / "failover.html").as_uri()) as page,
    ):
        seek_to_promise(page)
        save_page(page, "recording")


def capture_lesson() -> None:
    """Capture a lesson after its first three tasks."""
    with running_ui() as url, open_page(f"{url}/lessons/04-two-phases") as page:
        click(page, ".introduction button")
        for completed in range(1, 4):
            click(page, ".game li button")  # Show the solution.
            page.wait(f"document.querySelectorAll('li.done').length === {completed}")
        save_page(page, "lesson")


def capture_live() -> None:
    """Capture the Bank tab after a failover, and the Cluster tab rewound to the election."""
    with (
        running_cluster("bank") as cluster,
        running_ui("--dir", cluster.directory) as url,
        open_page(f"{url}/bank") as page,
    ):
        for client in range(1, 4):
            form = f'form[aria-label="Client {client}"]'
            click(page, f"{form} [type=checkbox]")
            click(page, f"{form} button")
        time.sleep(LOAD_S)
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.leader(other_than=leader)
        time.sleep(LOAD_S)
        save_page(page, "bank")
        page.open(f"{url}/cluster")
        time.sleep(LOAD_S)
        seek_to_promise(page)
        save_page(page, "live")


SCENES: Final[dict[str, Callable[[], None]]] = {
    "chat": capture_chat,
    "auction": capture_auction,
    "bank": capture_bank,
    "demo": capture_demo,
    "failover": capture_failover,
    "recording": capture_recording,
    "lesson": capture_lesson,
    "live": capture_live,
}


def main(names: Sequence[str]) -> None:
    """Capture the named scenes, or all scenes if none is named."""
    os.environ["PATH"] = f"{BIN}{os.pathsep}{os.environ['PATH']}"  # Otherwise, the demo prints this host's paths.
    for name in names or tuple(SCENES):
        if name not in SCENES:
            sys.exit(f"unknown scene {name!r}; expected one of {', '.join(SCENES)}")
        print(f"capturing {name}", flush=True)
        SCENES[name]()


if __name__ == "__main__":
    main(sys.argv[1:])
