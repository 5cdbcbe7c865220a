"""Human-readable messages for the key-value store's error codes."""

from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Increment, InvalidArgument, KvOp, List, Put


def format_kv_error(op: KvOp, result: InvalidArgument) -> str:
    """Return the error message for an operation with an invalid argument."""
    match op, result.error:
        case Put(value=value) | CompareAndSet(value=value), "value":
            return f"value must be at most {KV_VALUE_BYTES_MAX} bytes, got {len(value)}"
        case List(prefix=text), "prefix":
            return _format_key_error("prefix", text)
        case List(after=text), "after":
            return _format_key_error("start key", text)
        case Increment(key), "number":
            return f"the value of {key} is not an integer of at most 64 bits"
        case Increment(key, amount), "overflow":
            return f"adding {amount} to {key} would overflow a signed 64-bit integer"
        case _, "key" if not isinstance(op, List):
            return _format_key_error("key", op.key)
    return result.error


def _format_key_error(label: str, text: str) -> str:
    if not text:
        return f"{label} must not be empty"
    return f"{label} must be at most {KV_KEY_BYTES_MAX} bytes, got {len(text.encode())}"
