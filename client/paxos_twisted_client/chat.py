"""Client for the chat application."""

from collections.abc import AsyncIterator
from secrets import token_bytes
from typing import cast

from paxos_twisted.apps.chat.message_ids import derive_message_id
from paxos_twisted.apps.chat.operations import History, Post, Rooms
from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, Posted, RoomList, RoomSummary
from paxos_twisted_client.client import BaseClient
from paxos_twisted_client.runners import AnyRunner, runner_iterator, runner_method


class ChatClient[Runner: AnyRunner](BaseClient[Runner]):
    """A client for the chat. Each message has a permanent, consecutive position in its room."""

    @runner_method
    async def post(self, room: str, author: str, body: str, *, idempotency_key: str | None = None) -> int:
        """Post a message, creating the room if necessary.

        Args:
            room: The room name.
            author: The name to post under.
            body: The message text.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The position of the message.

        Raises:
            RejectedError: The room name is invalid (reason "name"), or the user may not post as `author` ("forbidden").
            OutcomeUnknownError: No reply arrived in time. The message may still be posted.
        """
        message_id = token_bytes(16) if idempotency_key is None else derive_message_id(idempotency_key, author, body)
        return cast(Posted, await self._execute(Post(room, message_id, author, body), idempotency_key)).position

    @runner_method
    async def history(self, room: str, start: int = -100) -> list[tuple[int, ChatMessage]]:
        """Fetch one page of up to 100 messages.

        Args:
            room: The room name.
            start: The position of the first message. Negative values count from the end.

        Returns:
            (position, message) pairs, in order. The list is empty if the room does not exist.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        page: Page = await self._execute(History(room, start))
        return list(enumerate(page.messages, page.first))

    @runner_iterator
    async def rooms(self) -> AsyncIterator[RoomSummary]:
        """Iterate over all rooms in name order, fetching one page at a time.

        Yields:
            A summary of each room.

        Raises:
            UnavailableError: No reply arrived in time.
        """
        after = ""
        is_last_page = False
        while not is_last_page:
            page: RoomList = await self._execute(Rooms(after))
            for summary in page.rooms:
                yield summary
                after = summary.name
            is_last_page = page.is_last_page

    @runner_iterator
    async def subscribe(
        self, room: str, start: int = -10, *, incarnation: str = "", skip_missed: bool = False
    ) -> AsyncIterator[tuple[int, ChatMessage]]:
        """Stream a room's messages indefinitely.

        Args:
            room: The room name.
            start: The position of the first message. Negative values count from the end.
            incarnation: The value of `incarnation` when `start` was obtained. Required if `start` is positive.
            skip_missed: Whether to continue after a gap in the positions, instead of raising `CompactedError`.

        Yields:
            (position, message) pairs, with consecutive positions.

        Raises:
            CompactedError: The room has discarded messages before they could be delivered, or was removed.
            UnavailableError: No node confirmed the subscription in time.
            RejectedError: The cluster rejected the credentials, or the client was closed.
            ClusterRecoveredError: The cluster was restored or recreated, so the position is no longer valid.
            ValueError: `incarnation` is missing.
        """
        async for position, message in self._iter_events(room, start, incarnation, skip_missed=skip_missed):
            yield position, message
