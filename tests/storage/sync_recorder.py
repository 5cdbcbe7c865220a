"""A recorder that derives the possible results of a power loss from the sync system calls of real code.

A seccomp filter (see seccomp_unotify(2)) reports every fsync and fdatasync, including SQLite's, and needs no
privileges. The recorder assumes only what POSIX guarantees: syncing a file persists its contents, and syncing a
directory persists its entries. ext4 persists more, because any sync commits the whole journal, so tests on a real file
system rarely detect a missing directory sync.
"""

import ctypes
import fcntl
import os
import platform
import select
import shutil
import stat
import struct
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

SYSCALL_NUMBERS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83), "riscv64": (277, 82, 83)}
"""The numbers of seccomp, fsync and fdatasync."""

PR_SET_NO_NEW_PRIVS = 38
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER = 1, 8
SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF = 0x7FFF_0000, 0x7FC0_0000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC050_2100, 0xC018_2101
NOTIFICATION = struct.Struct("Q24xQ40x")  # The ID and the first argument in `struct seccomp_notif`.
SUCCESS_RESPONSE = struct.Struct("Q16x")

Directories = dict[int, dict[str, int]]
"""The entries of each directory. Directories and their entries are identified by inode number."""

type Image = bytes | tuple[tuple[str, Image], ...]
"""The contents of a file, or of a directory tree."""


def intercept_syncs() -> int:
    """Redirect the syncs of this thread and the threads that it starts to a listener, and return its descriptor."""
    seccomp, fsync, fdatasync = SYSCALL_NUMBERS[platform.machine()]
    instructions = [
        (BPF_LOAD, 0, 0, 0),
        (BPF_JUMP_IF_EQUAL, 2, 0, fsync),
        (BPF_JUMP_IF_EQUAL, 1, 0, fdatasync),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
        (BPF_RETURN, 0, 0, SECCOMP_RET_USER_NOTIF),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    listener = libc.syscall(seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install a seccomp listener, which requires Linux 5.0 or newer")
    return listener


class SyncRecorder:
    """The durable state of the directory tree `root`, which is created in `directory`.

    The files in `root` that `written_back` names reach the disk as early as possible, without being synced.
    """

    def __init__(self, directory: Path, written_back: Sequence[str] = ()) -> None:
        self._written_back = written_back
        self.root = directory / "live"
        self.root.mkdir()
        self._restored = directory / "restored"
        self._fds: dict[int, int] = {}  # Open descriptors keep inode numbers from being reused.
        self._files: dict[int, bytes] = {}
        self._directories: Directories = {}
        self._acknowledged: Any = None
        self._images: dict[Image, Any] = {}

    def acknowledge(self, value: Any = True) -> None:
        """Record that the workload has reported `value` as durable. It supersedes earlier values."""
        self._acknowledged = value

    def power_losses(self, workload: Callable[[], object]) -> Iterator[tuple[Path, Any]]:
        """Run a workload, and simulate a power loss before each of its syncs and after its end.

        Files that exist beforehand count as synced.

        Yields:
            A copy of what survives of `root`, and the last value acknowledged before the power loss, or None.
        """
        try:
            for path in self.root, *self.root.rglob("*"):
                self._persist(self._open(path))
            self._run(workload)
            self._capture_images()
        finally:
            for fd in self._fds.values():
                os.close(fd)
        assert self._acknowledged is not None, "the workload acknowledged nothing"
        for image, acknowledged in self._images.items():
            _write_image(self._restored, image)
            yield self._restored, acknowledged
            shutil.rmtree(self._restored)

    def _run(self, workload: Callable[[], object]) -> None:
        # A filter cannot be removed, so the workload gets its own thread.
        with ThreadPoolExecutor(1) as thread, open(thread.submit(intercept_syncs).result(), "rb", 0) as listener:
            poller = select.poll()
            poller.register(listener, select.POLLIN)
            future = thread.submit(workload)
            while not future.done():
                if poller.poll(5):
                    notification = fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, bytes(NOTIFICATION.size))
                    call_id, fd = NOTIFICATION.unpack(notification)
                    self._capture_images()
                    self._persist(self._open(f"/proc/self/fd/{fd}"))
                    fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, SUCCESS_RESPONSE.pack(call_id))
            future.result()

    def _open(self, path: Path | str, dir_fd: int | None = None) -> int:
        """Start tracking a file or directory, and return its inode number."""
        status = os.stat(path, dir_fd=dir_fd)
        if status.st_ino not in self._fds:
            self._fds[status.st_ino] = os.open(path, os.O_RDONLY, dir_fd=dir_fd)
            if stat.S_ISDIR(status.st_mode):
                self._directories[status.st_ino] = {}
        return status.st_ino

    def _list(self, inode: int) -> dict[str, int]:
        return {name: self._open(name, self._fds[inode]) for name in os.listdir(f"/proc/self/fd/{self._fds[inode]}")}

    def _persist(self, inode: int) -> None:
        if inode in self._directories:
            self._directories[inode] = self._list(inode)
        else:
            self._files[inode] = os.pread(self._fds[inode], os.fstat(self._fds[inode]).st_size, 0)

    def _capture_images(self) -> None:
        """Record the trees in which none, all, or any one of the unsynced directory changes has reached the disk."""
        for name in self._written_back:
            if (self.root / name).exists():
                self._persist(self._open(self.root / name))
        synced = self._directories
        current = {inode: self._list(inode) for inode in map(self._open, self.root.glob("**/"))}
        variants = [synced, current]
        for inode, entries in current.items():
            for name in sorted({name for name, _ in entries.items() ^ synced[inode].items()}):
                changed = synced[inode] | {name: entries.get(name, 0)}
                variants.append(synced | {inode: {key: child for key, child in changed.items() if child}})
        for directories in variants:
            self._images[self._build_image(self._open(self.root), directories)] = self._acknowledged

    def _build_image(self, inode: int, directories: Directories) -> Image:
        if inode not in directories:
            return self._files.get(inode, b"")
        return tuple(
            (name, self._build_image(child, directories)) for name, child in sorted(directories[inode].items())
        )


def _write_image(path: Path, image: Image) -> None:
    if isinstance(image, bytes):
        path.write_bytes(image)
    else:
        path.mkdir()
        for name, child in image:
            _write_image(path / name, child)
