"""Human-readable messages for the chat's error codes."""

from paxos_twisted.apps.chat.state_machine import ChatError, ChatOp, Post, Remove


def chat_refusal(op: ChatOp, result: ChatError) -> str:
    """Return the error message for a rejected post or removal."""
    room = op.room if isinstance(op, Post | Remove) else ""
    match result.error:
        case "unknown":
            return f"there is no room {room!r}"
        case "name":
            return f"{room!r} cannot be the name of a room: it has letters that cannot be seen"
    return result.error
