"""The one reader of cluster.yml. It imports no engine, so that clients start quickly.

Nodes and tools then validate every key (`config.config`). A client checks only the keys that it needs, so it also
accepts a file that has nothing else, or one that a later release wrote.
"""

import os
from pathlib import Path
from typing import Final, NamedTuple

from paxos_twisted.common.limits import CONFIG_BYTES_MAX
from paxos_twisted.common.text_input import FileError, expand_path, read_text
from paxos_twisted.config.yaml_loader import KeyPath, YamlError, YamlValue, format_key_path, parse_yaml

REQUIRED_KEYS: Final = ("cluster", "application", "nodes")


class ConfigSource(NamedTuple):
    """A cluster configuration that has been parsed, but not validated."""

    name: str
    """The file's path, for messages."""
    text: str
    content: dict[str, YamlValue]
    lines: dict[KeyPath, int]
    """The line of each value."""

    def error(self, key_path: KeyPath, cause: str) -> FileError:
        """Return the error for the value at `key_path`, which may be missing."""
        cause = f"{format_key_path(key_path)}: {cause}"
        while key_path not in self.lines:
            key_path = key_path[:-1]
        return FileError(self.name, self.lines[key_path], cause)


def read_source(path: str | os.PathLike[str]) -> ConfigSource:
    """Read a cluster configuration.

    Raises:
        FileError: The file is unreadable, is invalid YAML, or is not a cluster configuration.
    """
    return parse_source(read_text(path, CONFIG_BYTES_MAX), str(expand_path(path)))


def parse_source(text: str, name: str) -> ConfigSource:
    """Parse the text of the file `name`, as `read_source` does."""
    try:
        content, lines = parse_yaml(text)
    except YamlError as error:
        raise FileError(name, error.line, error.text) from error
    if content is None:
        raise FileError(name, None, "the file is empty; `paxosctl guide configuration` shows an example")
    if not isinstance(content, dict) or content.keys().isdisjoint(REQUIRED_KEYS):
        # The file could be a private key, so do not quote its contents.
        raise FileError(name, None, "not a cluster configuration; `paxosctl guide configuration` shows an example")
    return ConfigSource(name, text, content, lines)


def find_base_dir(path: str | os.PathLike[str]) -> Path:
    """Return the absolute directory against which a configuration's relative paths are resolved.

    For a pipe, that is the working directory. Otherwise, root would create a node's data in /dev, which is in memory.
    """
    directory = Path(os.path.abspath(path)).parent
    # These have the names of standard input and of a shell's `<(command)`.
    is_stream = directory == Path("/dev") or directory.resolve() == Path("/dev/fd").resolve()
    return Path.cwd() if is_stream else directory
