"""The fields that show whether a history file is whole.

A recorder adds `"first":true` to its first event, and `"events":N`, the number of its events, to its last one. These
are fields instead of lines of their own, so that every line remains an event, and files can be concatenated.
"""


def mark_first(line: bytes) -> bytes:
    """Mark a newline-terminated JSON object as the first event of a history."""
    return line.removesuffix(b"}\n") + b',"first":true}\n'


def mark_last(line: bytes, event_count: int) -> bytes:
    """Mark a newline-terminated JSON object as the last of `event_count` events."""
    return line.removesuffix(b"}\n") + b',"events":%d}\n' % event_count
