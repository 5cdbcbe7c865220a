"""Limits of the chat."""

from typing import Final

from paxos_twisted.common.limits import CLIENT_FRAME_BYTES_MAX, FEED_EVENTS_PER_FRAME_MAX, FEED_TOPIC_CHARACTERS_MAX

CHAT_ROOM_CHARACTERS_MAX: Final = 64
"""The name of a room."""

CHAT_AUTHOR_CHARACTERS_MAX: Final = 64
"""Who says it."""

CHAT_BODY_CHARACTERS_MAX: Final = 2000
"""What is said in one message: about a page of text. At most four times as many bytes."""

CHAT_ROOM_MESSAGES_MAX: Final = 1000
"""Messages that a room keeps. The oldest ones are forgotten; positions go on."""

CHAT_ROOM_BYTES_MAX: Final = 128 * 1024
"""The same in bytes (1000 messages of 80 bytes and what stands around them)."""

CHAT_PAGE_MESSAGES_MAX: Final = 100
"""Messages in one answer to a request for history; the client asks again behind them."""

CHAT_PAGE_BYTES: Final = 32 * 1024
"""The same in bytes; at least one message goes into an answer, whatever its size."""

CHAT_ROOMS_LISTED_MAX: Final = 200
"""Rooms in one answer to a request for their list."""

assert 4 * CHAT_BODY_CHARACTERS_MAX < CHAT_PAGE_BYTES < CHAT_ROOM_BYTES_MAX
assert CHAT_ROOM_CHARACTERS_MAX <= FEED_TOPIC_CHARACTERS_MAX
assert FEED_EVENTS_PER_FRAME_MAX * 4 * (CHAT_BODY_CHARACTERS_MAX + 100) < CLIENT_FRAME_BYTES_MAX
