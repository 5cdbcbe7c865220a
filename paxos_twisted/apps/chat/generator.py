"""People who talk in a few rooms, and read back what was said."""

from collections.abc import Callable

from paxos_twisted.apps.chat.state_machine import ChatOp, History, Post, Remove, Rooms
from paxos_twisted.apps.generator import Habits, Users


class ChatUsers(Users):
    """Mostly messages."""

    def draw(self, rand: Callable[[], float], habits: Habits, client: int) -> ChatOp:
        """A message, or a question."""
        is_own = rand() < habits.own_share
        room = f"room of {client}" if is_own else f"room {int(rand() * habits.accounts)}"
        choice = rand()
        if choice < habits.transfer_share and not is_own:
            return Rooms()
        if choice > 0.99:
            return Remove(room)
        if choice < 0.75:
            number = int(rand() * 2**53)
            return Post(room, number.to_bytes(16, "big"), f"client {client}", f"message {number % 1000}")
        return History(room, int(rand() * 20) - 10, 1 + int(rand() * 10))

    def readings(self, keys: int) -> list[ChatOp]:
        """The list, and each room."""
        return [Rooms(), *(History(f"room {number}") for number in range(keys))]
