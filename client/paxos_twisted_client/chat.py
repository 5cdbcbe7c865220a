"""The chat for programs."""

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
    """Rooms of messages. A message stands at a position, from 0 on, that it keeps."""

    @call
    async def post(self, room: str, author: str, body: str) -> int:
        """Say something, and return its position. The first message makes the room."""
        identity = blake2b(self._name.encode(), digest_size=16).digest() if self._name else token_bytes(16)
        return cast(Posted, await self._ask(Post(room, identity, author, body))).position

    @call
    async def history(self, room: str, start: int = -100) -> list[tuple[int, Message]]:
        """Messages from a position on, a page of them; -100: the last hundred."""
        page: Page = await self._ask(History(room, start))
        return list(enumerate(page.messages, page.first))

    @stream
    async def rooms(self) -> AsyncIterator[RoomLine]:
        """All rooms, by name."""
        after, is_all = "", False
        while not is_all:
            page: RoomList = await self._ask(Rooms(after))
            for line in page.rooms:
                yield line
                after = line.name
            is_all = page.is_all

    @stream
    async def follow(self, room: str, start: int = -10) -> AsyncIterator[tuple[int, Message]]:
        """Messages from a position on, and then each new one, without end. Whoever is away for so long that the room
        has forgotten some sees it by the positions."""
        async for position, message in follow(self._asking.pool, room, start):
            yield position, message

    def _refusal(self, op: ChatOp, result: ChatResult) -> Refused | None:
        return Refused(result.error, chat_refusal(op, result)) if isinstance(result, ChatError) else None
