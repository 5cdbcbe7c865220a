"""An Ansible action that combines the results of `paxos_diagnostics` on the controller, and removes credentials.

Options:

    hosts       For each host: `error`, why it gave no result, or else `result`, that of the module, and `version`.
    cluster     The module's result for the whole cluster, or {} if no host could ask the nodes.
    started_s   The controller's time before the module ran.
    archive     The path of the archive to write.
    tail        If this is not 0, write no archive, and return this many lines of the nodes' log as `log`.

The result lists what is missing as `problems`.
"""

import base64
import contextlib
import gzip
import io
import json
import os
import platform
import re
import sqlite3
import tarfile
import tempfile
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible.release import __version__ as ansible_version

from ansible.plugins.action import ActionBase
from paxos_twisted.common import sanitize

UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
CLOCK_TOLERANCE_S = 1.0

_NAME = r"(?:token|passw(?:or)?d|secret|api_?key|webhook)"
_VALUE = r"""(?:'[^'\n]*'|"[^" ,}\n][^"\n]*"|[^\s"\\]+)"""
CREDENTIALS = [
    (re.compile(pattern, re.IGNORECASE), replacement)
    for pattern, replacement in (
        (r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*-----|\Z)", "REDACTED"),
        (rf"({_NAME}=|-{_NAME} +|password: +){_VALUE}", r"\1REDACTED"),
        (rf'({_NAME}\\?": ?\\?")[^"\\]+', r"\1REDACTED"),
        (r"""(Bearer |Authorization: Basic )[^\s'"\\]+""", r"\1REDACTED"),
        (r'(://[^/:@\s"]*:)[^/@\s"]+@', r"\1REDACTED@"),
    )
]
"""Other programs log credentials. For example, sudo logs the environment and the arguments of a rejected command."""

URL = re.compile(r"""(https?://)[^\s"'\\]+""")
"""A webhook's URL is its password, and no pattern tells it from other URLs. Alertmanager logs it if a request fails."""

KEY_LINE = re.compile(r"(?=.*[0-9+/=])(?:[A-Za-z0-9+/]{24,}|[A-Za-z0-9+/]+={1,2})")
"""A line of base64. A log has each line of a key as an entry of its own."""

CONTENTS = """\
nodes.log       The logs of all nodes in time order, with the messages of systemd or Supervisor. Times are in UTC.
other.log       The same for the cluster's other services and the hosts' warnings.
cluster/        The status, events, members, audit log and metrics of the nodes that responded.
                recording.html replays their last minute, and contains commands with their values.
hosts/NAME/     Versions, configuration, disks, services, the stored audit log, and the status as this host sees it.
"""


def redact(text: str) -> str:
    """Replace everything that looks like a key, a password or a token."""
    for pattern, replacement in CREDENTIALS:
        text = pattern.sub(replacement, text)
    return str(sanitize.redact_tokens(text))


def unpack(data: str) -> gzip.GzipFile:
    """Open a file or a log from the module's result."""
    return gzip.GzipFile(fileobj=io.BytesIO(base64.b64decode(data)))


def merge_logs(results: Mapping[str, Any], name: str) -> Iterator[str]:
    """Yield the lines of one log of all hosts in time order, without credentials.

    A clock can step backward, so a host's entries are not always in order. SQLite sorts them in a temporary file.
    """
    width = max(map(len, results), default=0)
    with contextlib.closing(sqlite3.connect("")) as database:
        database.execute("CREATE TABLE log (time_us INTEGER, lines TEXT)")
        for host, result in results.items():
            if name in result["logs"]:
                entries = map(json.loads, unpack(result["logs"][name]))
                rows = (
                    (entry[0], format_entry(host.ljust(width), *entry, hides_urls=name != "nodes")) for entry in entries
                )
                database.executemany("INSERT INTO log VALUES (?, ?)", rows)
        for (lines,) in database.execute("SELECT lines FROM log ORDER BY time_us, rowid"):
            yield from lines.split("\n")


def format_entry(host: str, time_us: int, source: str, text: str, *, hides_urls: bool) -> str:
    """Format a log entry. Each line has the prefix, so that no text can pass for an entry of another host."""
    moment = (UNIX_EPOCH + timedelta(microseconds=time_us)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    text = "REDACTED" if KEY_LINE.fullmatch(text) else text
    first, *others = redact(URL.sub(r"\1REDACTED", text) if hides_urls else text).rstrip().split("\n")
    lines = [first, *(f"    {line}" for line in others)]
    escape = sanitize.escape_control_chars
    return "\n".join(escape(f"{moment} {host} {source}: {line}".expandtabs()) for line in lines)


def list_problems(hosts: Mapping[str, Any], started_s: float, ended_s: float) -> list[str]:
    """Return what the hosts could not provide, and which of them have a clock that misplaces their log entries."""
    problems = []
    for host, outcome in hosts.items():
        if "result" not in outcome:
            problems.append(f"{host}: nothing was collected: {outcome['error']}")
            continue
        problems += [f"{host}: {problem}" for problem in outcome["result"]["problems"]]
        first_s, last_s = outcome["result"]["period_s"]
        for direction, offset_s in (("behind", started_s - first_s), ("ahead", last_s - ended_s)):
            if offset_s > CLOCK_TOLERANCE_S:
                problems.append(f"{host}: its clock is at least {offset_s:.0f} s {direction}, which shifts its log")
    return problems


def format_readme(hosts: Mapping[str, Any], problems: list[str]) -> Iterator[str]:
    """Yield the lines of the archive's overview."""
    yield f"Diagnostics from Ansible {ansible_version} on Python {platform.python_version()}, {platform.platform()}"
    yield f"\n{CONTENTS}\nReleases:"
    yield from (f"  {host}: {outcome.get('version') or 'unknown'}" for host, outcome in hosts.items())
    yield "\nMissing or incomplete:"
    yield from (f"  {problem}" for problem in problems or ["nothing"])


def list_files(directory: str, result: Mapping[str, Any]) -> Iterator[tuple[str, Iterable[bytes]]]:
    """Yield the path and the contents of each file in one of the module's results."""
    for name, data in result.get("files", {}).items():
        content = unpack(data).read()
        # A recording has no credentials, and the patterns would damage its program.
        if name != "recording.html":
            content = redact(content.decode(errors="replace")).encode()
        yield f"{directory}/{Path(name).name}", [content]


def write_archive(path: Path, files: Iterable[tuple[str, Iterable[bytes]]]) -> None:
    """Write an archive that only its owner can read. It gets its name once it is complete."""
    top = path.name.removesuffix(".tar.gz")
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent, prefix=".collect-") as scratch:
        unfinished, member = Path(scratch, "archive"), Path(scratch, "member")
        unfinished.touch(0o600)
        with tarfile.open(unfinished, "w:gz", compresslevel=6) as archive:
            for name, chunks in files:
                with member.open("w+b") as file:
                    file.writelines(chunks)
                    info = tarfile.TarInfo(f"{top}/{name}")
                    info.size, info.mode, info.mtime = file.tell(), 0o600, int(time.time())
                    file.seek(0)
                    archive.addfile(info, file)
        unfinished.replace(path)


def list_contents(
    hosts: Mapping[str, Any], cluster: Mapping[str, Any], problems: list[str]
) -> Iterator[tuple[str, Iterable[bytes]]]:
    """Yield the path and the contents of each file in the archive."""
    results = select_results(hosts)
    texts = {f"{name}.log": merge_logs(results, name) for name in ("nodes", "other")}
    for name, lines in {"README.txt": format_readme(hosts, problems), **texts}.items():
        yield name, (f"{line}\n".encode() for line in lines)
    yield from list_files("cluster", cluster)
    for host, result in results.items():
        yield from list_files(f"hosts/{host}", result)


def select_results(hosts: Mapping[str, Any]) -> dict[str, Any]:
    """Return the module's result for each host that has one."""
    return {host: outcome["result"] for host, outcome in hosts.items() if "result" in outcome}


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    _VALID_ARGS = frozenset({"hosts", "cluster", "started_s", "archive", "tail"})
    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Write the archive, or return the end of the log."""
        super().run(tmp, task_vars)
        options = self._task.args
        hosts, cluster, tail = options["hosts"], options["cluster"], int(options["tail"])
        problems = list_problems(hosts, float(options["started_s"]), time.time())
        if not tail:
            missing = ["no client host could run paxosctl, so this directory is missing"]
            problems += [f"cluster: {problem}" for problem in cluster.get("problems", missing)]
        problems = [sanitize.escape_control_chars(redact(problem)) for problem in problems]
        result = {"changed": False, "problems": problems}
        if tail:
            return result | {"log": "\n".join(deque(merge_logs(select_results(hosts), "nodes"), tail))}
        path = Path(self._loader.get_basedir(), os.path.expanduser(options["archive"]))
        if not self._task.check_mode:
            try:
                write_archive(path, list_contents(hosts, cluster, problems))
            except (OSError, sqlite3.Error) as error:
                raise AnsibleActionFail(
                    f"Cannot write {path}: {error}. Choose another place with collect_to."
                ) from None
            with contextlib.suppress(OSError):  # The check of the controller's directories has reserved this name.
                os.rmdir(str(path).removesuffix(".tar.gz"))
        return result | {"path": str(path)}
