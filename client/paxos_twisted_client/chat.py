"""Client for the chat application."""

from collections.abc import AsyncIterator
from hashlib import blake2b
from secrets import token_bytes
from typing import cast

from paxos_twisted.apps.chat.error_messages import chat_refusal
from paxos_twisted.apps.chat.state_machine import (
    ChatError,
    ChatOp,
    ChatResult,
    History,
    Message,
    Page,
    Post,
    Posted,
    RoomLine,
    RoomList,
    Rooms,
)
from paxos_twisted_client.client import Client
from paxos_twisted_client.exceptions import Refused
from paxos_twisted_client.runners import Way, call, stream
from paxos_twisted_client.subscriptions import follow


class Chat(Client[Way]):
    """A client for the chat. Each message has a permanent, consecutive position in its room."""

    @call
    async def post(self, room: str, author: str, body: str) -> int:
        """Post a message, creating the room if necessary.

        Args:
            room: The room name.
            author: The name to post under.
            body: The message text.

        Returns:
            The position of the message.

        Raises:
            RejectedError: The room name is invalid (reason "name"), or the user may not post as `author` ("forbidden").
            OutcomeUnknownError: No reply arrived in time. The message may still be posted.
        """
        identity = blake2b(self._name.encode(), digest_size=16).digest() if self._name else token_bytes(16)
        return cast(Posted, await self._ask(Post(room, identity, author, body))).position

    @call
    async def history(self, room: str, start: int = -100) -> list[tuple[int, Message]]:
        """Fetch one page of up to 100 messages.

        Args:
            room: The room name.
            start: The position of the first message. Negative values count from the end.

        Returns:
            (position, message) pairs, in order. The list is empty if the room does not exist.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        page: Page = await self._ask(History(room, start))
        return list(enumerate(page.messages, page.first))

    @stream
    async def rooms(self) -> AsyncIterator[RoomLine]:
        """Iterate over all rooms in name order, fetching one page at a time.

        Yields:
            A summary of each room.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        after, is_all = "", False
        while not is_all:
            page: RoomList = await self._ask(Rooms(after))
            for line in page.rooms:
                yield line
                after = line.name
            is_all = page.is_all

    @stream
    async def follow(self, room: str, start: int = -10) -> AsyncIterator[tuple[int, Message]]:
        """Stream a room's messages indefinitely.

        Args:
            room: The room name.
            start: The position of the first message. Negative values count from the end.

        Yields:
            (position, message) pairs, in order. A gap in the positions means that the room evicted messages before they
            could be delivered.

        Raises:
            ValueError: This client is already subscribed to the room.
        """
        async for position, message in follow(self._asking.pool, room, start):
            yield position, message

    def _refusal(self, op: ChatOp, result: ChatResult) -> Refused | None:
        return Refused(result.error, chat_refusal(op, result)) if isinstance(result, ChatError) else None
