"""Tests of the rotating log file."""

import os

from paxos_twisted.server.daemon import log_output
from paxos_twisted.server.daemon.log_output import LogFile


def read_all(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_only_the_newest_files_are_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(log_output, "ROTATED_LOGS_MAX", 2)
    monkeypatch.setattr(log_output, "LOG_FILE_BYTES_MAX", 2)
    file = LogFile(tmp_path / "log")
    for number in range(5):
        file.write(b"%d\n" % number)
    assert read_all(tmp_path) == {"log": b"4\n", "log.1": b"3\n", "log.2": b"2\n"}


def test_truncated_file_has_no_gap(tmp_path):
    file = LogFile(tmp_path / "log")
    file.write(b"old\n")
    os.truncate(tmp_path / "log", 0)
    file.write(b"new\n")
    assert read_all(tmp_path) == {"log": b"new\n"}


def test_file_that_logrotate_has_created_is_not_rotated_again(tmp_path):
    file = LogFile(tmp_path / "log")
    file.write(b"old\n")
    (tmp_path / "log").rename(tmp_path / "log.1")
    (tmp_path / "log").touch()
    file.request_rotation()
    file.write(b"new\n")
    assert read_all(tmp_path) == {"log": b"new\n", "log.1": b"old\n"}


def test_old_file_is_used_while_no_new_one_can_be_created(tmp_path):
    (tmp_path / "logs").mkdir()
    file = LogFile(tmp_path / "logs/log")
    (tmp_path / "logs").rename(tmp_path / "moved")
    file.write(b"first\n")
    (tmp_path / "logs").mkdir()
    file.write(b"second\n")
    assert read_all(tmp_path / "moved") == {"log": b"first\n"}
    assert read_all(tmp_path / "logs") == {"log": b"second\n"}


def test_link_is_not_renamed(tmp_path):
    (tmp_path / "log").symlink_to("target")
    file = LogFile(tmp_path / "log")
    file.request_rotation()
    file.write(b"line\n")
    assert read_all(tmp_path) == {"log": b"line\n", "target": b"line\n"}
