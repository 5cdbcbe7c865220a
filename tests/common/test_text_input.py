"""The reader that all of a user's text files go through."""

import io
import os

import pytest

from paxos_twisted.common.text_input import FileError, decode_lines, read_lines, read_text

TEXT = "naïve 日本\n\nform\x0cfeed and \u2028 stay\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_byte_order_mark_and_line_ends_do_not_matter(tmp_path, encoding, line_end):
    (path := tmp_path / "file").write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert read_text(path, 100) == TEXT
    assert list(read_lines(path, 100)) == [(1, "naïve 日本\n"), (2, "\n"), (3, "form\x0cfeed and \u2028 stay\n")]


@pytest.mark.parametrize(("encoding", "line"), [("latin-1", 2), ("utf-16", 1), ("utf-16-le", 1)])
def test_other_encoding_is_named_with_its_line(tmp_path, encoding, line):
    (path := tmp_path / "file").write_bytes("plain\nnaïve\n".encode(encoding))
    with pytest.raises(FileError, match=f"file:{line}: not UTF-8 text"):
        read_text(path, 100)


def test_limits_are_exact():
    assert list(decode_lines(io.BytesIO(b"abc\r\nabc"), "input", 3)) == [(1, "abc\n"), (2, "abc")]
    with pytest.raises(FileError, match="input:2: line exceeds the limit of 3 characters"):
        list(decode_lines(io.BytesIO(b"abc\nabcd\n"), "input", 3))


def test_endless_file_is_refused():
    with pytest.raises(FileError, match="exceeds the limit of 1000 bytes"):
        read_text("/dev/zero", 1000)
    with pytest.raises(FileError, match="/dev/zero:1: "):
        next(read_lines("/dev/zero", 1000))


def test_line_of_a_pipe_arrives_before_the_pipe_is_closed():
    reader, writer = os.pipe()
    with open(reader, "rb") as stream, open(writer, "wb", buffering=0) as sink:
        sink.write(b"first\nsec")
        lines = decode_lines(stream, "pipe", 100)
        assert next(lines) == (1, "first\n")
        lines.close()
        assert not stream.closed


def test_tilde_is_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "file").write_text("at home")
    assert read_text("~/file", 100) == "at home"


@pytest.mark.parametrize(("name", "cause"), [("none", "No such file"), (".", "Is a directory"), ("a\0b", "null")])
def test_unreadable_file_is_named(tmp_path, name, cause):
    with pytest.raises(FileError, match=f"cannot be read: .*{cause}"):
        read_text(tmp_path / name, 100)
