"""Size limits of the chat application."""

from typing import Final

from paxos_twisted.common.limits import CLIENT_FRAME_BYTES_MAX, EVENTS_PER_FRAME_MAX, TOPIC_CHARACTERS_MAX

CHAT_ROOM_CHARACTERS_MAX: Final = 64

CHAT_AUTHOR_CHARACTERS_MAX: Final = 64

CHAT_BODY_CHARACTERS_MAX: Final = 2000
"""Maximum length of a message body. Its UTF-8 encoding can be up to four times as long."""

CHAT_ROOM_MESSAGES_MAX: Final = 1000
"""Maximum number of messages retained per room. Older messages are evicted, and their positions are not reused."""

CHAT_ROOM_BYTES_MAX: Final = 128 * 1024
"""Maximum total size of a room's retained messages: enough for 1000 messages of 80 bytes plus overhead."""

CHAT_PAGE_MESSAGES_MAX: Final = 100
"""Maximum number of messages in one page of history."""

CHAT_PAGE_BYTES: Final = 32 * 1024
"""Size limit for one page of history. The first message is included regardless of its size."""

CHAT_ROOMS_LISTED_MAX: Final = 200
"""Maximum number of rooms in one page of a listing."""

assert 4 * CHAT_BODY_CHARACTERS_MAX < CHAT_PAGE_BYTES < CHAT_ROOM_BYTES_MAX
assert CHAT_ROOM_CHARACTERS_MAX <= TOPIC_CHARACTERS_MAX
assert EVENTS_PER_FRAME_MAX * 4 * (CHAT_BODY_CHARACTERS_MAX + 100) < CLIENT_FRAME_BYTES_MAX
