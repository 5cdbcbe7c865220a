"""Tests for splitting a typed line into words, and for printing words that can be typed again."""

import shlex
import subprocess

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.common.words import format_command, format_text, split_words

TEXT = st.text() | st.text("'\"\\$#x41n \t\n-")
DATA = st.binary() | TEXT.map(str.encode)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (" a \t b ", ["a", "b"]),
        (r"C:\temp\new \\server\share\ a\ b", [r"C:\temp\new", "\\\\server\\share\\", "a\\", "b"]),
        ("it's Ann's 5\" #42 $5", ["it's", "Ann's", '5"', "#42", "$5"]),
        ('{"a":"b"}', ['{"a":"b"}']),
        ("10\u00a0kg", ["10\u00a0kg"]),
        ("'a  b' \"it's ok\" ''", ["a  b", "it's ok", ""]),
        (r'"C:\my files\new" "say \"hi\" \\"', [r"C:\my files\new", 'say "hi" \\']),
        (r"'it'\''s'", ["it's"]),
        (r"$'a\tb\n\xc3\xa9\xff\'\\'", ["a\tb\n\u00e9\udcff'\\"]),
    ],
)
def test_line_is_split(line: str, words: list[str]) -> None:
    assert split_words(line) == words


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("put k 'tis", "unclosed quote in column 7"),
        ('put k "C:\\temp\\"', "unclosed quote in column 7"),
        ("cas k 'it's fine'", "text after the closing quote in column 11"),
        (r"$'C:\dir'", r"unknown escape \\d"),
        (r"$'\x4'", r"unknown escape \\x"),
    ],
)
def test_malformed_quoting_is_refused(line: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        split_words(line)


@settings(derandomize=True)
@given(st.lists(TEXT))
def test_words_quoted_for_a_shell_survive(words: list[str]) -> None:
    assert split_words(shlex.join(words)) == words


@settings(derandomize=True)
@given(DATA)
def test_printed_data_is_literal_or_one_escaped_word(data: bytes) -> None:
    text = format_text(data)
    (word,) = split_words(text) if text.startswith("$'") else [text]
    assert word.encode(errors="surrogateescape") == data
    assert len(text.splitlines()) <= 1
    assert "\t" not in text


@pytest.mark.integration
@settings(derandomize=True)
@given(st.lists(TEXT.filter(lambda text: "\0" not in text), min_size=1))
def test_printed_command_means_the_same_at_the_prompt_and_in_bash(arguments: list[str]) -> None:
    command = format_command("list", arguments)
    output = subprocess.run(["bash", "-c", rf"printf '%s\0' {command}"], capture_output=True, check=True).stdout
    words = output.decode().split("\0")[:-1]
    assert words == split_words(command)
    assert words[-len(arguments) :] == arguments
    assert words[: -len(arguments)] == (["list", "--"] if any(word[:1] == "-" for word in arguments) else ["list"])
