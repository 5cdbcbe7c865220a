"""Human-readable messages for the chat's error codes."""

from paxos_twisted.apps.chat.state_machine import ChatError, ChatOp, Post, Remove


def format_chat_error(op: ChatOp, result: ChatError) -> str:
    """Return the error message for a rejected post or removal."""
    room = op.room if isinstance(op, Post | Remove) else ""
    match result.error:
        case "unknown":
            return f"room {room!r} does not exist"
        case "name":
            return f"room name {room!r} contains unprintable characters"
    return result.error
