"""Random chat operations for tests."""

from collections.abc import Callable

from paxos_twisted.apps.chat.operations import ChatOp, History, Post, Remove, Rooms
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.reserved import TEST_PREFIX


class ChatOpGenerator(OpGenerator):
    """A generator of posts, mixed with queries and occasional room removals.

    With `preserves_data`, it neither lists nor removes rooms. A listing includes real rooms, and a removal changes the
    position at which every new room starts.
    """

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> ChatOp:
        is_private = rand() < profile.private_key_share
        room = f"room of {client}" if is_private else f"room {int(rand() * profile.accounts)}"
        choice = rand()
        if profile.preserves_data:
            room = TEST_PREFIX + room
        elif choice < profile.transfer_share and not is_private:
            return Rooms()
        elif choice > 0.99:
            return Remove(room)
        if choice < 0.75:
            number = int(rand() * 2**53)
            return Post(room, number.to_bytes(16, "big"), f"client {client}", f"message {number % 1000}")
        return History(room, int(rand() * 20) - 10, 1 + int(rand() * 10))

    def make_final_reads(self, keys: int) -> list[ChatOp]:
        return [Rooms(), *(History(f"room {number}") for number in range(keys))]

    def make_reserved_reads(self, keys: int) -> list[ChatOp]:
        return [History(f"{TEST_PREFIX}room {number}") for number in range(keys)]
