"""A headless Chromium, controlled through the DevTools protocol over a pipe."""

import base64
import json
import os
import shutil
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

CHROMIUM: Final = shutil.which("chromium")
OPTIONS: Final = (
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--remote-debugging-pipe",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),  # Chromium requires this when run as root.
)  # fmt: skip


class Browser:
    """A browser process with a single page, which keeps its profile in `profile_dir`."""

    def __init__(self, profile_dir: Path, width: int = 1440, height: int = 900, *, is_dark: bool = False) -> None:
        child_read_fd, self._write_fd = os.pipe()
        self._read_fd, child_write_fd = os.pipe()
        # The browser reads from descriptor 3 and writes to 4.
        command = f'exec "$0" "$@" 3<&{child_read_fd} 4>&{child_write_fd}'
        self._process = subprocess.Popen(
            ["bash", "-c", command, str(CHROMIUM), *OPTIONS, f"--user-data-dir={profile_dir}", "about:blank"],
            pass_fds=(child_read_fd, child_write_fd),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(child_read_fd)
        os.close(child_write_fd)
        self._buffer = b""
        self._request_id = 0
        self._session = ""
        while not (
            pages := [target for target in self.call("Target.getTargets")["targetInfos"] if target["type"] == "page"]
        ):
            time.sleep(0.02)  # The browser responds before its first page exists.
        self._session = self.call("Target.attachToTarget", targetId=pages[0]["targetId"], flatten=True)["sessionId"]
        self.resize(width, height)
        self.call(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}],
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._session = ""
        try:
            self.call("Browser.close")
            self._process.wait(60)
        finally:
            self._process.kill()
            self._process.wait()
        os.close(self._write_fd)
        os.close(self._read_fd)

    def call(self, method: str, **arguments: Any) -> Any:
        """Call a DevTools method and return its result."""
        self._request_id += 1
        request = {"id": self._request_id, "method": method, "params": arguments}
        if self._session:
            request["sessionId"] = self._session
        os.write(self._write_fd, json.dumps(request).encode() + b"\0")
        while True:
            line, separator, rest = self._buffer.partition(b"\0")
            if not separator:
                chunk = os.read(self._read_fd, 1 << 20)
                assert chunk, "the browser exited"
                self._buffer += chunk
                continue
            self._buffer = rest
            response = json.loads(line)
            if response.get("id") == self._request_id:
                assert "error" not in response, response["error"]
                return response["result"]

    def resize(self, width: int, height: int) -> None:
        """Set the viewport size in pixels."""
        self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )

    def open(self, url: str) -> None:
        """Navigate to a URL."""
        self.call("Page.navigate", url=url)

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression in the page and return its value."""
        response = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in response, response["exceptionDetails"]
        return response["result"].get("value")

    def wait(self, script: str, seconds: float = 60.0) -> Any:
        """Wait until a JavaScript expression is truthy, and return its value."""
        deadline = time.monotonic() + seconds
        while not (value := self.run(script)):
            assert time.monotonic() < deadline, f"{script} is still {value!r}: {self.run('document.body.innerText')}"
            time.sleep(0.02)
        return value

    def press(self, key: str) -> None:
        """Press and release a non-printing key, such as End."""
        for kind in ("rawKeyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=key)

    def save_screenshot(self, file: Path) -> None:
        """Save a PNG screenshot of the viewport."""
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
