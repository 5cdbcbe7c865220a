"""Tests for the files that commands write."""

import os
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from paxos_twisted.common.output_file import NamedPath, OutputFileType


@click.command()
@click.argument("file", type=OutputFileType())
@click.option("--dir", "directory", type=NamedPath(is_directory=True))
def save(file, directory):
    click.echo("working")
    file.write("données")
    click.echo(f"Wrote {file}.")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_dash_is_standard_output_without_the_messages():
    result = CliRunner().invoke(save, ["-"])
    assert (result.stdout, result.stderr) == ("données", "working\nWrote standard output.\n")
    assert not list(Path().iterdir())


def test_dash_is_refused_for_a_directory():
    result = CliRunner().invoke(save, ["out", "--dir", "-"])
    assert result.exit_code == 2
    assert "needs the name of a directory" in result.stderr


def test_failed_write_keeps_the_previous_file(monkeypatch):
    def fail(fd):
        raise OSError(28, "No space left on device")

    Path("out").write_text("old")
    monkeypatch.setattr("paxos_twisted.common.output_file.sync_file", fail)
    result = CliRunner().invoke(save, ["out"])
    assert (result.exit_code, result.stderr) == (1, "Error: cannot write out: No space left on device\n")
    assert [path.read_text() for path in Path().iterdir()] == ["old"]


def test_replacement_is_reported_and_keeps_link_and_mode():
    Path("target").touch(0o600)
    Path("link").symlink_to("target")
    assert CliRunner().invoke(save, ["link"]).stderr == "Replaced the existing link.\n"
    assert (Path("target").read_bytes().decode(), Path("target").stat().st_mode & 0o777) == ("données", 0o600)


def test_pipe_is_written_in_place():
    os.mkfifo("pipe")
    with open(os.open("pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        assert CliRunner().invoke(save, ["pipe"]).exit_code == 0
        assert reader.read().decode() == "données"
