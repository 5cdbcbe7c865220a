"""Why the key-value store did not do what it was asked, as sentences for people."""

from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Denied, KvOp, List, Put


def kv_refusal(op: KvOp, result: Denied) -> str:
    """Why the store denied an operation."""
    match op, result.error:
        case Put(value=value) | CompareAndSet(value=value), "value":
            return f"a value of {len(value)} bytes; {KV_VALUE_BYTES_MAX} are allowed"
        case List(prefix=text), "prefix":
            return _wrong_key("prefix", text)
        case List(after=text), "after":
            return _wrong_key("key after which to begin", text)
        case _, "key" if not isinstance(op, List):
            return _wrong_key("key", op.key)
    return result.error


def _wrong_key(what: str, text: str) -> str:
    return f"a {what} of {len(text.encode())} bytes; {KV_KEY_BYTES_MAX} are allowed" if text else f"an empty {what}"
