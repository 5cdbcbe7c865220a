"""The files of a `certs` directory: where they are, and how each is read."""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from paxos_twisted.common.principal import NODE, OPERATOR
from paxos_twisted.common.text_input import FileError, expand_path, read_bytes, read_lines, read_text
from paxos_twisted.security.certificates import CA_NAME, USER_NAME_PATTERN, IdentityError
from paxos_twisted.security.cutoffs import CUTOFF_FILE, Cutoff, parse_cutoffs

CERT_DIR_NAME: Final = "certs"
"""Name of the certificate directory next to cluster.yml."""

ISSUE_LOG_FILE: Final = f"{CA_NAME}.dates"
"""File that records the name and issue time of each certificate, one per line."""

REVOCATION_FILE: Final = f"{CA_NAME}.revoked"
"""Optional file that lists the nodes with revoked certificates, one per line, such as "node-4"."""

CREDENTIAL_FILE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a certificate, key, token or revocation file, and of a line of the issue log."""

TOKEN_SUFFIX: Final = ".token"


ISSUE_HINT: Final = (
    "run `paxosctl cert issue` on the host that has the CA key, or set `security: plaintext` in "
    "cluster.yml to disable encryption and access control"
)


@contextmanager
def _reading() -> Iterator[None]:
    """Convert the `FileError` of a credential file into an `IdentityError`."""
    try:
        yield
    except FileError as error:
        raise IdentityError(str(error)) from error


def _is_absent(file: Path) -> bool:
    """Return whether an optional file does not exist. A broken link or a denied access must not hide a revocation."""
    try:
        file.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def read_pem(file: Path) -> bytes:
    """Return the contents of a certificate or key file. The text between its PEM blocks may have any encoding.

    Raises:
        IdentityError: The file is unreadable, too large or binary.
    """
    with _reading():
        data = read_bytes(file, CREDENTIAL_FILE_BYTES_MAX)
    if b"\0" in data and b"-----BEGIN " not in data:
        raise IdentityError(f"{file} is not a PEM file; convert it from DER or UTF-16 to PEM in UTF-8")
    return data


def read_issue_times(directory: Path, name: str) -> list[int]:
    """Return the recorded issue times of the certificates for `name`, in Unix milliseconds, oldest first.

    Raises:
        IdentityError: The issue log exists but is unreadable or malformed.
    """
    file = directory / ISSUE_LOG_FILE
    if _is_absent(file):
        return []
    times_ms = []
    with _reading():
        for number, line in read_lines(file, CREDENTIAL_FILE_BYTES_MAX):
            if match := re.fullmatch(r"([a-z0-9._-]+)\s+([0-9]{1,14})", line.strip()):
                if match[1] == name:
                    times_ms.append(int(match[2]))
            elif line.strip():
                raise FileError(file, number, "expected a name and an issue time, such as 'ann 1799454127000'")
    return sorted(times_ms)


def read_revoked_nodes(directory: Path) -> frozenset[str]:
    """Return the node IDs in the directory's revocation file, as strings.

    Raises:
        IdentityError: The file exists but is unreadable or malformed.
    """
    file = directory / REVOCATION_FILE
    if _is_absent(file):
        return frozenset()
    entry_pattern = re.compile(rf"{NODE}-([1-9][0-9]{{0,8}})")
    with _reading():
        text = read_text(file, CREDENTIAL_FILE_BYTES_MAX)
        for number, line in enumerate(text.split("\n"), 1):
            if entry_pattern.sub("", line).strip():
                raise FileError(file, number, f"each line must name a node, such as {NODE}-4")
    return frozenset(entry_pattern.findall(text))


def read_cutoffs(file: Path) -> dict[str, Cutoff]:
    """Return the entries of a `CUTOFF_FILE`, which need not exist.

    Raises:
        IdentityError: The file exists but is unreadable or malformed.
    """
    if _is_absent(file):
        return {}
    with _reading():
        return parse_cutoffs(read_bytes(file, CREDENTIAL_FILE_BYTES_MAX), str(file))


def locate_credentials(directory: Path) -> Path:
    """Return the certificate directory or, if it does not exist, its parent if that has the CA's certificate."""
    directory = expand_path(directory)
    is_in_parent = not os.path.exists(directory) and os.path.exists(directory.parent / f"{CA_NAME}.crt")
    return directory.parent if is_in_parent else directory


def read_token(file: Path) -> str:
    try:
        if (mode := stat.S_IMODE(file.stat().st_mode)) & 0o027:
            raise IdentityError(f"{file} is accessible to other users (mode {mode:04o}); run: chmod 600 {file}")
    except OSError as error:
        raise IdentityError(f"{file} cannot be read: {error.strerror}") from error
    with _reading():
        return parse_token(read_text(file, CREDENTIAL_FILE_BYTES_MAX), str(file))


def parse_token(text: str, source: str) -> str:
    token = text.removeprefix("\N{BYTE ORDER MARK}").strip()  # A shell keeps the mark in PAXOS_TOKEN=$(cat FILE).
    if not re.fullmatch(rf"{USER_NAME_PATTERN.pattern}:[!-~]{{1,192}}", token):
        raise IdentityError(f"{source} does not contain a token; create one with `paxosctl user token`")
    return token


def find_default_credentials(directory: Path) -> Path:
    candidates = [file for file in sorted(directory.glob("*.crt")) if os.access(file.with_suffix(".key"), os.R_OK)]
    candidates += [file for file in sorted(directory.glob(f"*{TOKEN_SUFFIX}")) if os.access(file, os.R_OK)]
    nodes = [file for file in candidates if file.stem.startswith(f"{NODE}-")]
    users = [file for file in candidates if file not in nodes and file.stem != CA_NAME]
    for file in users:
        if file.stem == OPERATOR:
            return file
    if len(users) > 1:
        names = ", ".join(file.name for file in users)
        raise IdentityError(f"{directory} contains {names}; select one, for example with PAXOS_IDENTITY={users[0]}")
    if not (users or nodes):
        raise IdentityError(
            f"{directory} contains no certificate with a readable key, but the cluster requires TLS. Copy "
            "ca.crt, NAME.crt and NAME.key from the host that has the CA key "
            "(see `paxosctl guide security certificates`)"
        )
    return (users or nodes)[0]


def check_unchanged(file: Path, file_stats: list[tuple[int, ...] | None]) -> None:
    """Check that all contexts have loaded the same files."""
    if stat_files(file)[:3] != file_stats[:3]:  # The revocation files are read only once.
        raise IdentityError(f"{file}, its key or its CA changed while being loaded; try again")


def stat_files(file: Path) -> list[tuple[int, ...] | None]:
    """Return file metadata that changes whenever the credentials or their permissions do."""
    file_stats: list[tuple[int, ...] | None] = []
    for path in file, file.with_suffix(".key"), *map(file.with_name, (f"{CA_NAME}.crt", REVOCATION_FILE, CUTOFF_FILE)):
        try:
            stat_result = path.stat()
            file_stats.append((stat_result.st_ctime_ns, stat_result.st_ino, stat_result.st_mode))
        except OSError:
            file_stats.append(None)
    return file_stats
