"""Why the chat did not do what it was asked, as sentences for people."""

from paxos_twisted.apps.chat.state_machine import ChatError, ChatOp, Post, Remove


def chat_refusal(op: ChatOp, result: ChatError) -> str:
    """Why the chat did not take a message, or did not remove a room."""
    room = op.room if isinstance(op, Post | Remove) else ""
    match result.error:
        case "unknown":
            return f"there is no room {room!r}"
        case "name":
            return f"{room!r} cannot be the name of a room: it has letters that cannot be seen"
    return result.error
