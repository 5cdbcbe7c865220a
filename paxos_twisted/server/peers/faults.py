"""Seeded message fault injection: loss, delay, duplication, reordering and partitions.

The fault layer sits above the transport and performs no I/O. It is shared by the simulator and by live nodes, where it
is enabled through the admin API.

A rule consists of a direction, an optional message filter and one or more faults:

    1->2 loss=0.2                      drop 20% of the messages from node 1 to node 2
    *->* delay=20ms jitter=5ms         delay every message by 20 to 25 ms
    1<->* partition                    isolate node 1 in both directions
    3->1 kinds=Learn,Accept pause=2s   hold these two message types for two seconds

Rules are cumulative. A message that no rule drops is delivered after the sum of all delays.
"""

import random
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import FAULT_RULES_MAX, NODE_ID_MAX
from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.common.types import NodeId

NodeSelector = Annotated[NodeId, Meta(ge=1, le=NODE_ID_MAX)] | Literal["*"]
Probability = Annotated[float, Meta(ge=0.0, le=1.0)]
Milliseconds = Annotated[int, Meta(ge=0, le=3_600_000)]

IMMEDIATE: Final = (0,)
"""Delivery plan for an unaffected message: one copy, with no delay."""

DROPPED: Final = ()
"""Delivery plan for a dropped message."""


class FaultError(ValueError):
    """A fault rule is malformed or invalid for this cluster."""


class FaultRule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The faults to inject into messages from `src` to `dst`. Probabilities apply per message."""

    src: NodeSelector = "*"
    dst: NodeSelector = "*"
    both: bool = False
    """Whether the rule also applies in the reverse direction."""
    kinds: tuple[str, ...] = ()
    """The message type names to match, such as "Accept". An empty tuple matches all types."""
    loss: Probability = 0.0
    partition: bool = False
    """Whether to drop all matching messages."""
    delay_ms: Milliseconds = 0
    jitter_ms: Milliseconds = 0
    """Maximum additional delay, uniformly distributed. Jitter does not reorder messages."""
    duplicate: Probability = 0.0
    duplicate_ms: Milliseconds = 0
    """Maximum delay of a duplicate relative to the original."""
    reorder: Probability = 0.0
    reorder_ms: Milliseconds = 50
    """Additional delay of a reordered message, during which later messages overtake it."""
    pause_ms: Milliseconds = 0
    """Time after the rules are installed during which messages are held."""

    def matches(self, src: NodeId, dst: NodeId) -> bool:
        """Return whether the rule applies to messages from `src` to `dst`."""
        return self._matches_direction(src, dst) or (self.both and self._matches_direction(dst, src))

    def _matches_direction(self, src: NodeId, dst: NodeId) -> bool:
        return self.src in ("*", src) and self.dst in ("*", dst)

    def is_noop(self) -> bool:
        """Return whether the rule specifies no fault."""
        faults = (self.loss, self.delay_ms, self.jitter_ms, self.duplicate, self.reorder, self.pause_ms)
        return not (self.partition or any(faults))


class FaultRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /admin/fault`. An empty rule list disables fault injection."""

    seed: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    rules: Annotated[tuple[str | FaultRule, ...], Meta(max_length=FAULT_RULES_MAX)] = ()
    """The rules, each in text form or as an object."""


class FaultLayer:
    """Planner of message faults. It is deterministic for a given seed, rule set and call sequence."""

    __slots__ = (
        "_installed_ms",
        "_last_delivery_ms",
        "_random",
        "_rules_by_link",
        "delayed",
        "dropped",
        "duplicated",
        "rules",
    )

    def __init__(self, rules: Iterable[FaultRule], rng: random.Random, now_ms: int) -> None:
        self.rules = tuple(rules)
        self.dropped = 0
        self.delayed = 0
        self.duplicated = 0
        self._random = rng
        self._installed_ms = now_ms
        self._rules_by_link: dict[tuple[NodeId, NodeId], tuple[FaultRule, ...]] = {}
        # The latest delivery time per flow. Only reordered messages may be delivered before it.
        self._last_delivery_ms: dict[tuple[NodeId, NodeId, str], int] = {}

    def plan(self, src: NodeId, dst: NodeId, message: Any, now_ms: int) -> tuple[int, ...]:
        """Return the delay in milliseconds for each copy of a message, or an empty tuple to drop it.

        The caller must deliver messages that are due in the same millisecond in the order they were sent.
        """
        rules = self._matching_rules(src, dst)
        if not rules:
            return IMMEDIATE
        kind = type(message).__name__
        rand = self._random.random
        flow = ""
        delay = 0
        reorder_delay = 0
        duplicate_lags: list[int] = []
        for rule in rules:
            if rule.kinds:
                if kind not in rule.kinds:
                    continue
                flow = kind  # Other message types may overtake the types that a rule selects.
            if rule.partition or (rule.loss and rand() < rule.loss):
                self.dropped += 1
                return DROPPED
            delay += rule.delay_ms + int(rand() * (rule.jitter_ms + 1)) if rule.jitter_ms else rule.delay_ms
            if rule.pause_ms:
                delay = max(delay, self._installed_ms + rule.pause_ms - now_ms)
            if rule.reorder and rand() < rule.reorder:
                reorder_delay += rule.reorder_ms
            if rule.duplicate and rand() < rule.duplicate:
                duplicate_lags.append(int(rand() * (rule.duplicate_ms + 1)))
        if reorder_delay:
            delay += reorder_delay
        else:
            key = (src, dst, flow)
            due = max(now_ms + delay, self._last_delivery_ms.get(key, now_ms))
            self._last_delivery_ms[key] = due
            delay = due - now_ms
        if delay:
            self.delayed += 1
        if not duplicate_lags:
            return (delay,) if delay else IMMEDIATE
        self.duplicated += len(duplicate_lags)
        return (delay, *(delay + lag for lag in duplicate_lags))

    def drops_inbound(self, src: NodeId, dst: NodeId, message: Any) -> bool:
        """Return whether a partition drops this message at the receiver.

        A live node applies all faults when sending, but only partitions when receiving. Rules on a single node can thus
        isolate it in both directions, and rules on all nodes do not affect a message twice.
        """
        for rule in self._matching_rules(src, dst):
            if rule.partition and (not rule.kinds or type(message).__name__ in rule.kinds):
                self.dropped += 1
                return True
        return False

    def is_partitioned(self, src: NodeId, dst: NodeId) -> bool:
        """Return whether a partition drops any type of message from `src` to `dst`."""
        return any(rule.partition for rule in self._matching_rules(src, dst))

    def _matching_rules(self, src: NodeId, dst: NodeId) -> tuple[FaultRule, ...]:
        rules = self._rules_by_link.get((src, dst))
        if rules is None:
            rules = tuple(rule for rule in self.rules if rule.matches(src, dst))
            self._rules_by_link[src, dst] = rules
        return rules


def parse_fault_request(
    body: Mapping[str, Any], members: Collection[NodeId], kinds: Collection[str]
) -> tuple[int, tuple[FaultRule, ...]]:
    """Validate the JSON form of a `FaultRequest`, and return its seed and rules.

    Raises:
        FaultError: The request or one of its rules is invalid.
    """
    try:
        request = msgspec.convert(body, FaultRequest)
    except (msgspec.ValidationError, RecursionError) as error:
        raise FaultError(f"invalid fault request: {describe_parse_error(error)}") from error
    rules = tuple(rule if isinstance(rule, FaultRule) else parse_rule(rule) for rule in request.rules)
    check_rules(rules, members, kinds)
    return request.seed, rules


def check_rules(rules: Sequence[FaultRule], members: Collection[NodeId], kinds: Collection[str]) -> None:
    """Check that each rule specifies a fault and refers to existing nodes and message types.

    Raises:
        FaultError: A rule is invalid.
    """
    for rule in rules:
        if not all(kind in kinds for kind in rule.kinds):  # The only free text is checked before the rule is quoted.
            raise FaultError(f"a rule has an unknown message type; types are {_format_list(kinds)}")
        text = format_rule(rule)
        for selector in (rule.src, rule.dst):
            if selector != "*" and selector not in members:
                raise FaultError(f"rule {text!r}: unknown node {selector}; nodes are {_format_list(members)}")
        if rule.src == rule.dst != "*":
            raise FaultError(f"rule {text!r}: source and destination must differ")
        if rule.is_noop():
            raise FaultError(f"rule {text!r} has no effect; add one of {', '.join(_FAULT_KEYWORDS)}")


_RULE_PATTERN = re.compile(r"(\*|\d{1,3})\s*(<->|->)\s*(\*|\d{1,3})((?:\s+\S+)+)\s*")
_DURATION_PATTERN = re.compile(r"(\d{1,7})(ms|s)")
_FAULT_KEYWORDS = (
    "partition",
    "loss",
    "delay",
    "jitter",
    "duplicate",
    "duplicate_by",
    "reorder",
    "reorder_by",
    "pause",
)
_DURATION_FIELDS = {
    "delay": "delay_ms",
    "jitter": "jitter_ms",
    "duplicate_by": "duplicate_ms",
    "reorder_by": "reorder_ms",
    "pause": "pause_ms",
}


def parse_rule(text: str) -> FaultRule:
    """Parse a rule in text form, such as "1<->2 delay=20ms loss=0.1".

    Raises:
        FaultError: The rule is malformed.
    """
    match = _RULE_PATTERN.fullmatch(text.strip())
    if match is None:
        raise FaultError("a rule is malformed; expected a form such as '1->2 loss=0.2' or '1<->* partition'")
    source, arrow, target, tokens = match.groups()
    link = source + arrow + target
    fields: dict[str, Any] = {"src": _parse_selector(source), "dst": _parse_selector(target), "both": arrow == "<->"}
    for token in tokens.split():
        name, equals, value = token.partition("=")
        if name == "partition" and not equals:
            fields["partition"] = True
        elif name == "kinds" and value:
            fields["kinds"] = tuple(value.split(","))
        elif name in _DURATION_FIELDS:
            fields[_DURATION_FIELDS[name]] = _parse_milliseconds(link, name, value)
        elif name in ("loss", "duplicate", "reorder"):
            fields[name] = _parse_probability(link, name, value)
        else:
            raise FaultError(f"rule {link}: unknown option; expected kinds=, {', '.join(_FAULT_KEYWORDS)}")
    try:
        return msgspec.convert(fields, FaultRule)
    except msgspec.ValidationError as error:
        raise FaultError(f"rule {link}: {describe_parse_error(error)}") from error


def format_rule(rule: FaultRule) -> str:
    """Format a rule in the text form that `parse_rule` accepts."""
    tokens = [f"{rule.src}{'<->' if rule.both else '->'}{rule.dst}"]
    if rule.kinds:
        tokens.append("kinds=" + ",".join(rule.kinds))
    if rule.partition:
        tokens.append("partition")
    tokens += [f"{name}={value!r}" for name in ("loss", "duplicate", "reorder") if (value := getattr(rule, name))]
    for name, field in _DURATION_FIELDS.items():
        if (value := getattr(rule, field)) != FaultRule.__struct_defaults__[FaultRule.__struct_fields__.index(field)]:
            tokens.append(f"{name}={value}ms")
    return " ".join(tokens)


def _parse_selector(text: str) -> int | str:
    return text if text == "*" else int(text)


def _parse_milliseconds(link: str, name: str, value: str) -> int:
    match = _DURATION_PATTERN.fullmatch(value)
    if match is None:
        raise FaultError(f"rule {link}: {name} needs a duration with a unit, such as 20ms or 2s")
    return int(match[1]) * (1000 if match[2] == "s" else 1)


def _parse_probability(link: str, name: str, value: str) -> float:
    try:
        probability = float(value)
    except ValueError:
        probability = -1.0
    if not 0.0 <= probability <= 1.0:  # Also rejects NaN.
        raise FaultError(f"rule {link}: {name} needs a probability from 0 to 1")
    return probability


def _format_list(values: Collection[object]) -> str:
    return ", ".join(str(value) for value in sorted(values, key=str))
