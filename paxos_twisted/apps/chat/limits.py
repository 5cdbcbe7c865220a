"""Size limits of the chat application."""

from typing import Final

CHAT_ROOM_CHARACTERS_MAX: Final = 64
"""Maximum length of a room's name, which is also that of a topic."""

CHAT_AUTHOR_CHARACTERS_MAX: Final = 64

CHAT_BODY_CHARACTERS_MAX: Final = 2000
"""Maximum length of a message body. Its UTF-8 encoding can be four times as long, and must fit in an event."""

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
