#!/usr/bin/python
"""An Ansible module that reads a host's logs and state for a bug report. It must run on Python 3.9.

It writes no files, because the disk may be full, and one source that fails does not affect the others. Its result is
not redacted yet, so a task must set `no_log`. The action `paxos_bug_report` combines the results of all hosts.
"""

from __future__ import annotations

import base64
import contextlib
import glob
import http.client
import json
import os
import re
import stat
import subprocess
import threading
import time
import urllib.request
import zlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: paxos_diagnostics
short_description: Read a host's logs and state
description:
  - This module changes nothing. It returns C(files) and C(logs), compressed and by name, and a list of C(problems).
  - A log has one JSON array per line, with the time in microseconds since the Unix epoch, the source and the text.
options:
  layout: {description: The host's layout as returned by paxos_facts., type: dict, required: true}
  parts:
    description: What to read. C(cluster) is what paxosctl can fetch from all nodes.
    choices: [node_log, other_logs, host, cluster, recording]
    type: list
    required: true
  age_s: {description: The age of the oldest log entries to read. With 0 there is no limit., type: float, default: 0}
  log_bytes: {description: The size above which the oldest entries of a log are left out., type: int, default: 20000000}
  node_ids: {description: The nodes whose metrics belong to C(cluster)., type: list, elements: str}
  prometheus_port: {description: The port of this host's Prometheus if it has one., type: str, default: ""}
"""

TIMEOUT_S = 60
FILE_BYTES_MAX = 50_000_000
ENTRY_OVERHEAD_BYTES = 100
"""What an entry costs in addition to its text, so that the size limit also bounds a log of empty lines."""

STATUS_CODES = (0, 4)
"""`paxosctl status` exits with 4 if the cluster is unavailable. Its output is then complete, and says why."""

MONITORING_PACKAGES = ("prometheus*", "grafana*")
UNIT_PROPERTIES = "Id,ActiveState,StatusText,MainPID,NRestarts,Result"

TIMESTAMP = re.compile(
    r"(?:^|\b(?:ts?|time)=)(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(?:[.,](\d+))?(Z|[+-]\d\d:?\d\d)?",
)
"""The time in a line from a node, Supervisor, Prometheus or Grafana. Supervisor's is local and has no offset."""

NODE_PREFIX = re.compile(r"\d{4}-\S+Z (?:node \d+ )?(?=debug|info|warn|error|critical)")
SUPERVISOR_PREFIX = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d+ ")


class Entry(NamedTuple):
    """A log entry, whose text may have several lines."""

    time_us: int
    source: str
    text: str


class CollectionError(Exception):
    """A source could not be read completely. `output` is the part that could."""

    def __init__(self, reason: str, output: bytes = b"") -> None:
        super().__init__(reason)
        self.output = output


# Logs


def parse_time_us(text: str) -> int | None:
    """Return the timestamp at the start of a line or in its time field, if it has one."""
    if not (match := TIMESTAMP.search(text[:100])):
        return None
    day, clock, fraction, zone = match.groups("")
    try:
        moment = datetime.strptime(f"{day} {clock}{zone}", "%Y-%m-%d %H:%M:%S" + "%z" * bool(zone))
        return int(moment.timestamp()) * 10**6 + int(fraction[:6].ljust(6, "0"))
    except (ValueError, OverflowError):
        return None


def parse_line(line: str) -> tuple[int | None, str]:
    """Return the time that a line itself gives, if any, and its text. A node's two formats yield the same text."""
    if line.startswith("{"):
        with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
            fields = json.loads(line)
            return parse_time_us(fields["time"]), f"{fields['level']:<5} {fields['message']}"
    if line.startswith((" ", "\t")):  # A line of a traceback may quote any time.
        return None, line
    prefix = NODE_PREFIX.match(line) or SUPERVISOR_PREFIX.match(line)
    return parse_time_us(line), line[prefix.end() :] if prefix else line


def date_lines(source: str, lines: Iterable[str], modified_us: int) -> Iterator[Entry]:
    """Convert the lines of a log file, some of which have no time.

    Indented lines continue the entry before them. Other lines without a time come from a process that is starting or
    crashing, perhaps hours after the previous entry, and shortly before the next. They get the time of that next
    entry, or else that of the file's last change.
    """
    undated: list[str] = []
    previous_us = None
    for line in lines:
        time_us, text = parse_line(line)
        if time_us is None and not undated and line.startswith((" ", "\t")):
            time_us = previous_us
        if time_us is None:
            undated.append(text)
            continue
        yield from (Entry(time_us, source, earlier) for earlier in undated)
        yield Entry(time_us, source, text)
        undated, previous_us = [], time_us
    yield from (Entry(modified_us, source, text) for text in undated)


def read_log_file(path: str, since_us: int, bytes_max: int) -> tuple[list[Entry], str]:
    """Return the entries of a daemon's log and its rotated part, and a remark if some were left out."""
    data, modified_us, remark = b"", 0, ""
    for part in (path, f"{path}.1"):
        with contextlib.suppress(FileNotFoundError), open(part, "rb") as file:
            status = os.fstat(file.fileno())
            modified_us = modified_us or status.st_mtime_ns // 1000
            room = bytes_max - len(data)
            file.seek(max(status.st_size - room, 0))
            data = file.read(room) + data  # A rotation can split a line.
            if status.st_size > room:
                data, remark = data.partition(b"\n")[2], "older entries were left out, because the log is too large"
                break
    source = os.path.basename(path)[: -len(".log")]
    entries = list(date_lines(source, filter(None, data.decode(errors="replace").split("\n")), modified_us))
    recent = [entry for entry in entries if entry.time_us >= since_us]
    return recent, remark if len(recent) == len(entries) else ""


def read_journal(command: list[str], since_us: int, bytes_max: int) -> tuple[list[Entry], str]:
    """Return the entries that a journalctl command selects, and a remark if some are missing."""
    # Reading backward yields the newest entries without passing through all the others.
    options = ["--reverse", "--all", "--output=json", f"--since=@{since_us // 10**6}"]
    records, remark, room = [], "", bytes_max
    with subprocess.Popen(
        [*command, *options], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        assert process.stdout is not None
        timer = threading.Timer(TIMEOUT_S, process.kill)
        timer.start()
        try:
            for line in process.stdout:
                try:
                    records.append(parse_journal_record(json.loads(line)))
                except (ValueError, KeyError, TypeError):  # journalctl complains, for example about permissions.
                    remark = f"{remark} {line.decode(errors='replace').strip()}".strip()[:500]
                    continue
                if (room := room - len(records[-1].text) - ENTRY_OVERHEAD_BYTES) < 0:
                    remark = "older entries were left out, because the log is too large"
                    process.kill()
                    break
        finally:
            timer.cancel()
    if process.returncode and not remark:
        remark = f"journalctl failed or timed out (status {process.returncode})"
    entries: list[Entry] = []
    for received_us, source, message in reversed(records):
        time_us, text = parse_line(message)
        if message.startswith((" ", "\t")) and entries:
            time_us = entries[-1].time_us  # This keeps a traceback with its message.
        elif not (message.startswith("{") or NODE_PREFIX.match(message)):
            time_us = None  # Only a node's own time is known to be more exact than the journal's.
        entries.append(Entry(time_us or received_us, source, text))
    return entries, remark


def parse_journal_record(record: dict[str, Any]) -> Entry:
    """Convert an entry in journalctl's JSON format, which gives text that is not printable UTF-8 as a list of bytes."""
    message = record.get("MESSAGE") or ""
    text = message if isinstance(message, str) else bytes(message).decode(errors="replace")
    return Entry(int(record["__REALTIME_TIMESTAMP"]), str(record.get("SYSLOG_IDENTIFIER", "unknown")), text)


LogReader = Callable[[int, int], "tuple[list[Entry], str]"]


def plan_logs(layout: dict[str, Any], parts: list[str]) -> Iterator[tuple[str, str, LogReader]]:
    """Yield the merged log, the description and the reader of each of the host's logs."""
    units = dict(layout["units"])
    node_unit = units.pop("paxosnode")
    has_node = "node_log" in parts
    has_others = "other_logs" in parts
    if layout["manager"] == "daemon":
        for path in sorted(glob.glob(f"{glob.escape(layout['run_dir'])}/*.log")):
            # As systemd does in a unit's journal, Supervisor records when the node started and how it exited.
            is_node = os.path.basename(path) in ("paxosnode.log", "supervisord.log")
            if has_node if is_node else has_others:
                yield "nodes" if is_node else "other", os.path.basename(path), partial(read_log_file, path)
    else:
        patterns = [*units.values(), *(MONITORING_PACKAGES if layout["manager"] == "system" else ())]
        if has_node:
            yield "nodes", "the node's journal", partial(read_journal, [*layout["journal"], f"--unit={node_unit}"])
        if has_others:
            command = [*layout["journal"], *(f"--unit={pattern}" for pattern in patterns)]
            yield "other", "the services' journal", partial(read_journal, command)
    if has_others:
        yield "other", "the system's warnings", partial(read_journal, ["journalctl", "--priority=warning"])


def collect_logs(params: dict[str, Any]) -> tuple[dict[str, str], list[str]]:
    """Return the compressed logs by name, and the problems."""
    since_us = max(int((time.time() - params["age_s"]) * 10**6), 0) if params["age_s"] else 0
    logs: dict[str, list[Entry]] = {}
    problems = []
    for name, description, read in plan_logs(params["layout"], params["parts"]):
        try:
            entries, remark = read(since_us, params["log_bytes"])
        except OSError as error:
            entries, remark = [], str(error)
        earlier = set(logs.setdefault(name, []))  # A service's warning is in two of the logs.
        logs[name] += [entry for entry in entries if entry not in earlier]
        problems += [f"{description}: {remark}"] if remark else []
    if "node_log" in params["parts"] and not logs.get("nodes"):
        problems.append("the node's log has no entries in the selected period")
    lines = {name: (json.dumps(entry).encode() + b"\n" for entry in entries) for name, entries in logs.items()}
    return {name: pack(chunks) for name, chunks in lines.items()}, problems


# Other files


def run(*command: str, codes: tuple[int, ...] = (0,)) -> bytes:
    """Return the output of a command, which succeeds if it exits with one of `codes`.

    Raises:
        CollectionError: It failed or timed out.
        OSError: It could not be started.
    """
    try:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as error:
        raise CollectionError(f"no result after {TIMEOUT_S} s", error.stdout or b"") from None
    if result.returncode not in codes:
        reason = " ".join(result.stderr.decode(errors="replace").split())[-500:]
        raise CollectionError(reason or f"exit status {result.returncode}", result.stdout)
    return result.stdout


def run_all(*commands: list[str]) -> bytes:
    """Return a transcript of commands, not all of which every host has or every user may run."""
    transcript = b""
    for command in commands:
        try:
            output = run(*command)
        except (CollectionError, OSError) as error:
            output = getattr(error, "output", b"") + f"({error})\n".encode()
        transcript += f"$ {' '.join(command)}\n".encode() + output + b"\n"
    return transcript


def read_file(path: str) -> bytes:
    """Read a file, unless it is a link or a special file.

    The node's account controls its data directory. It could otherwise link to a key there and have root collect it.
    """
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
            raise CollectionError(f"{path} is not a plain file")
        return file.read(FILE_BYTES_MAX)


def fetch(url: str) -> bytes:
    """Fetch a page from Prometheus, without any proxy."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=10) as response:
            page: bytes = response.read(FILE_BYTES_MAX)
    except (OSError, http.client.HTTPException) as error:
        raise CollectionError(f"Prometheus is not responding: {getattr(error, 'reason', error)}") from None
    return page


def plan_files(params: dict[str, Any]) -> dict[str, Callable[[], bytes]]:
    """Return a function for the contents of each file. None of them reads a key or the node's database."""
    layout, parts = params["layout"], params["parts"]
    release, data_dir = f"{layout['install_dir']}/current", f"{layout['state_dir']}/data"
    client_config = f"{layout['client_dir']}/cluster.yml"
    paxosctl = partial(run, f"{release}/bin/paxosctl", "--config", client_config)
    files: dict[str, Callable[[], bytes]] = {}
    if "host" in parts:
        units = [unit for unit in layout["units"].values() if os.path.exists(f"{layout['unit_dir']}/{unit}")]
        files["versions.txt"] = partial(
            run_all,
            ["cat", "/etc/os-release"],
            ["uname", "-a"],
            ["systemctl", "--version"],
            [f"{release}/bin/python", "--version"],
            ["cat", f"{release}/source.json"],
            ["find", f"{release}/", "-maxdepth", "4", "-name", "*.dist-info", "-printf", r"%f\n"],
        )
        files["machine.txt"] = partial(
            run_all,
            *map(str.split, ("date --iso-8601=ns", "uptime", "free -m", "df -h", "df -i")),
            *map(str.split, ("ip -brief address", "nft list ruleset")),
            ["ls", "-l", layout["install_dir"], data_dir],
            *([*layout["control"], "show", f"--property={UNIT_PROPERTIES}", unit] for unit in units),
        )
        for name, path in (
            ("unit.txt", f"{layout['unit_dir']}/{layout['units']['paxosnode']}"),
            ("node.cluster.yml", f"{layout['node_dir']}/cluster.yml"),
            ("client.cluster.yml", client_config),
            ("audit.json", f"{data_dir}/audit.json"),  # Unlike `paxosctl audit`, this needs no running node.
        ):
            if os.path.lexists(path):
                files[name] = partial(read_file, path)
        if "client.cluster.yml" in files:
            files["status.json"] = partial(paxosctl, "--output=json", "status", codes=STATUS_CODES)
        for page in ("targets", "rules", "alerts") if params["prometheus_port"] else ():
            url = f"http://127.0.0.1:{params['prometheus_port']}/api/v1/{page}"
            files[f"prometheus-{page}.json"] = partial(fetch, url)
    if "recording" in parts:
        files["recording.html"] = partial(paxosctl, "export-recording", "-")
    if "cluster" in parts:
        files.update({f"{command}.txt": partial(paxosctl, command) for command in ("events", "audit")})
        files["status.txt"] = partial(paxosctl, "status", codes=STATUS_CODES)
        files["members.txt"] = partial(paxosctl, "member", "list")
        files.update({f"metrics-node{node}.txt": partial(paxosctl, "metrics", node) for node in params["node_ids"]})
    return files


def collect_file(read: Callable[[], bytes]) -> tuple[bytes, str]:
    """Return as much of a file as can be had, and why that is not all of it."""
    try:
        return read(), ""
    except (CollectionError, OSError) as error:
        return getattr(error, "output", b""), str(error)


def count_responding(status: bytes) -> int:
    """Return the number of nodes that answered `paxosctl status`, or -1 if that command gave no result."""
    try:
        return sum("pid" in node for node in json.loads(status)["nodes"].values())
    except (ValueError, KeyError, TypeError):
        return -1


def pack(chunks: Iterable[bytes]) -> str:
    """Compress and encode data for the module's result."""
    compressor = zlib.compressobj(wbits=31)  # The format of gzip.
    return base64.b64encode(b"".join([*map(compressor.compress, chunks), compressor.flush()])).decode()


def collect(params: dict[str, Any]) -> dict[str, Any]:
    """Return the module's result."""
    started_s = time.time()
    readers = plan_files(params)
    with ThreadPoolExecutor(4) as pool:  # Each command may wait for the same dead node.
        files = dict(zip(readers, pool.map(collect_file, readers.values())))
    logs, problems = collect_logs(params)
    return {
        "files": {name: pack([content]) for name, (content, problem) in files.items() if content or not problem},
        "logs": logs,
        "problems": problems + [f"{name}: {problem}" for name, (_, problem) in files.items() if problem],
        "responding_nodes": count_responding(files.get("status.json", (b"", ""))[0]),
        "period_s": [started_s, time.time()],
    }


def main() -> None:
    """Run the module."""
    options = {
        "layout": {"type": "dict", "required": True},
        "parts": {"type": "list", "elements": "str", "required": True},
        "age_s": {"type": "float", "default": 0},
        "log_bytes": {"type": "int", "default": 20_000_000},
        "node_ids": {"type": "list", "elements": "str", "default": []},
        "prometheus_port": {"default": ""},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    os.chdir("/")
    os.environ.update(PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin", COLUMNS="200", PYTHONDONTWRITEBYTECODE="1")
    module.exit_json(changed=False, **collect(module.params))


if __name__ == "__main__":
    main()
