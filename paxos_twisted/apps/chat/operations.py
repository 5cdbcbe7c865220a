"""The chat's operations and results, as command lines, histories and the checker represent them."""

from typing import Any

from paxos_twisted.api import Declined, get_operation_type
from paxos_twisted.apps.chat.state_machine import Chat, Page, Posted, Removed, RoomList

Post: Any = get_operation_type(Chat, Chat.post)
History: Any = get_operation_type(Chat, Chat.history)
Rooms: Any = get_operation_type(Chat, Chat.rooms)
Remove: Any = get_operation_type(Chat, Chat.remove)

ChatOp = Any
ChatResult = Posted | Page | RoomList | Removed | Declined
