"""Commands, output formatting and benchmark options for `kvclient`."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand
from paxos_twisted.apps.kv.limits import (
    KV_COUNTER_MAX,
    KV_COUNTER_MIN,
    KV_KEY_BYTES_MAX,
    KV_PAGE_KEYS_MAX,
    KV_VALUE_BYTES_MAX,
)
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    Increment,
    Incremented,
    InvalidArgument,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Value,
)
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.words import format_command, format_text
lazy from paxos_twisted.apps.kv.error_messages import format_kv_error
lazy from paxos_twisted.apps.kv.workload import BENCH_KEYS_MAX, DISTRIBUTIONS, KINDS, UNIFORM, ZIPF, KvWorkload


def _parse_key(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("must be valid UTF-8") from None
    return text


def _parse_value(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")  # Command-line arguments may contain arbitrary bytes.


def _parse_limit(text: str) -> int:
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= KV_PAGE_KEYS_MAX):
        raise ValueError(f"{text!r} is not a number from 1 to {KV_PAGE_KEYS_MAX}")
    return int(text)


def _parse_amount(text: str) -> int:
    if not (re.fullmatch(r"[-+]?[0-9]{1,19}", text) and KV_COUNTER_MIN <= int(text) <= KV_COUNTER_MAX):
        raise ValueError(f"{text!r} is not a signed 64-bit integer")
    return int(text)


def _make_create(key: str, value: bytes) -> CompareAndSet:
    return CompareAndSet(key, None, value)


def _format_page(page: Page) -> str:
    return "".join(f"{format_text(key)}\t{format_text(value)}\n" for key, value in page.pairs)


KEY: Final = CliArgument("key", "key", _parse_key)
VALUE: Final = CliArgument("value", "value", _parse_value, accepts_stdin=True)
EXPECTED: Final = CliArgument("expected", "expected value", _parse_value)
PREFIX: Final = CliArgument("prefix", "prefix", _parse_key)
AFTER: Final = CliArgument("after", "start key", _parse_key)
AMOUNT: Final = CliArgument("amount", "amount", _parse_amount)
LIMIT: Final = CliArgument("limit", "limit", _parse_limit)


class OperationMixType(click.ParamType[dict[str, float]]):
    """A Click parameter type for operation percentages, such as `get=80,put=20`."""

    name = "mix"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> dict[str, float]:
        """Return the nonzero percentages by operation kind, in the order of `KINDS`."""
        if isinstance(value, dict):
            return value
        shares: dict[str, float] = {}
        for item in value.split(","):
            kind, _, text = item.strip().partition("=")
            try:
                share = float(text)
            except ValueError:
                share = -1.0
            if kind not in KINDS or kind in shares or not 0 <= share <= 100:
                self.fail(
                    (
                        f"invalid or repeated entry {item.strip()!r}; expected KIND=PERCENT, where KIND is one of "
                        f"{', '.join(KINDS)}"
                    ),
                    param,
                    ctx,
                )
            shares[kind] = share
        if sum(shares.values()) != 100:
            self.fail(f"{value!r} must add up to 100%, got {sum(shares.values()):g}%", param, ctx)
        return {kind: shares[kind] for kind in KINDS if shares.get(kind)}


class KvCli(AppCli):
    """The command-line interface of the key-value store."""

    application = "kv"
    unit = "operation"
    service_name = "the store"
    intro = "Client for the replicated key-value store."
    examples = (
        ("", "enter operations at a prompt"),
        ("put greeting hello", "set a key (the value can be piped in)"),
        ("get greeting", "print a value (raw bytes if piped)"),
        ("--bench --reads 90", "run a benchmark with 90% gets"),
    )
    example = "put greeting hello"
    prompted_inputs = "the operation and its arguments"
    hints = (
        "Omit arguments to be prompted. Commands can be abbreviated; Tab completes; 'quotes' preserve spaces.\n"
        f"  Keys can have up to {KV_KEY_BYTES_MAX} bytes, and values up to {KV_VALUE_BYTES_MAX} bytes."
    )
    commands = (
        CliCommand("get", (KEY,), Get, "Print the value of KEY. Exit with code 1 if it does not exist.", "get a value"),
        CliCommand("put", (KEY, VALUE), Put, "Set KEY to VALUE, or to the contents of stdin.", "set a key"),
        CliCommand("create", (KEY, VALUE), _make_create, "Set KEY to VALUE if it does not exist.", "set a new key"),
        CliCommand(
            "cas",
            (KEY, EXPECTED, VALUE),
            CompareAndSet,
            "Set KEY to VALUE if its value is EXPECTED.",
            "set a key if it has the expected value",
        ),
        CliCommand("delete", (KEY,), Delete, "Delete KEY.", "delete a key"),
        CliCommand(
            "list",
            (),
            List,
            "List keys that start with PREFIX, with their values. Start after key AFTER and print at most LIMIT.",
            "list keys and values in order",
            optional=(PREFIX, AFTER, LIMIT),
        ),
        CliCommand(
            "increment",
            (KEY,),
            Increment,
            "Add AMOUNT (default 1) to the integer in KEY and print the sum. A missing key counts as 0.",
            "add to an integer",
            optional=(AMOUNT,),
        ),
    )

    def succeeded(self, op: KvOp, result: KvResult) -> bool:
        """Return whether `op` succeeded. Getting a missing key fails, but deleting one succeeds."""
        return not (
            isinstance(result, CompareFailed | InvalidArgument) or (isinstance(result, Value) and result.value is None)
        )

    def is_rejected(self, op: KvOp, result: KvResult) -> bool:
        return isinstance(result, CompareFailed | InvalidArgument)

    def format_result(self, op: KvOp, result: KvResult) -> str:
        match result:
            case Value(value):
                assert isinstance(op, Get)
                return f"{format_text(op.key)} does not exist" if value is None else format_text(value)
            case Incremented(total):
                return str(total)
            case Deleted(existed):
                return "deleted" if existed else "did not exist"
            case CompareFailed(existed):
                assert isinstance(op, CompareAndSet)
                reason = (
                    "already exists"
                    if op.expected is None
                    else "has a different value"
                    if existed
                    else "does not exist"
                )
                return f"not applied: {format_text(op.key)} {reason}"
            case Page():
                return _format_page(result).removesuffix("\n") or "no matching keys"
            case InvalidArgument():
                return f"rejected: {escape_control_chars(format_kv_error(op, result))}"
        return "done"

    def format_note(self, op: KvOp, result: KvResult) -> str:
        """Return the command for the next page of a truncated listing."""
        if isinstance(op, List) and isinstance(result, Page) and result.more:
            args = [op.prefix, result.pairs[-1][0], *([] if op.limit == KV_PAGE_KEYS_MAX else [str(op.limit)])]
            return f"next page: {format_command('list', args)}"
        return ""

    def format_raw(self, op: KvOp, result: KvResult) -> bytes | None:
        """Return a value unmodified, or a listing as tab-separated lines."""
        if isinstance(result, Value):
            return result.value
        if isinstance(result, Page):
            return _format_page(result).encode()
        return None

    def add_bench_options[Function: Callable[..., Any]](self, command: Function) -> Function:
        percent = click.FloatRange(0, 100)
        options = [
            click.option(
                "--reads",
                type=percent,
                cls=BenchOption,
                help="Bench: percentage of gets; the rest are puts.  [default: 50]",
            ),
            click.option(
                "--mix",
                type=OperationMixType(),
                metavar="KIND=PERCENT,…",
                cls=BenchOption,
                help=f"Bench: percentages of {', '.join(KINDS)}; an alternative to --reads.",
            ),
            click.option(
                "--keys",
                type=click.IntRange(1, BENCH_KEYS_MAX),
                default=1000,
                show_default=True,
                cls=BenchOption,
                help="Bench: number of keys (per client with --conflicts).",
            ),
            click.option(
                "--distribution",
                type=click.Choice(DISTRIBUTIONS),
                cls=BenchOption,
                help="Bench: key popularity distribution.  [default: uniform]",
            ),
            click.option(
                "--skew",
                type=click.FloatRange(0, 5),
                cls=BenchOption,
                help="Bench: Zipf exponent; key i is chosen in proportion to 1 / i**SKEW.  [default: 0.99]",
            ),
            click.option(
                "--conflicts",
                type=percent,
                cls=BenchOption,
                help="Bench: percentage of operations on a single shared key; the rest use per-client keys.",
            ),
            click.option(
                "--value-size",
                type=click.IntRange(0, KV_VALUE_BYTES_MAX),
                default=100,
                show_default=True,
                cls=BenchOption,
                help="Bench: value size in bytes.",
            ),
        ]
        for option in reversed(options):
            command = option(command)
        return command

    def pop_workload_options(self, params: dict[str, Any]) -> dict[str, Any]:
        reads = params.pop("reads")
        mix = params.pop("mix")
        keys = params.pop("keys")
        value_size = params.pop("value_size")
        distribution = params.pop("distribution")
        skew = params.pop("skew")
        conflicts = params.pop("conflicts")
        if reads is not None and mix is not None:
            raise click.UsageError("--reads and --mix are mutually exclusive")
        if conflicts is not None and (distribution is not None or skew is not None):
            raise click.UsageError("--conflicts cannot be combined with --distribution or --skew")
        if skew is not None and distribution != ZIPF:
            raise click.UsageError("--skew requires --distribution zipf")
        reads = 50.0 if reads is None else reads
        mix = mix or {kind: share for kind, share in (("get", reads), ("put", 100 - reads)) if share}
        options = {"mix": mix, "keys": keys, "value_size": value_size, "real_data": params.pop("real_data", False)}
        if conflicts is not None:
            return options | {"conflicts": conflicts}
        options["distribution"] = distribution or UNIFORM
        return options | ({"skew": 0.99 if skew is None else skew} if distribution == ZIPF else {})

    def make_workload(self, seed: int, process: int, options: Mapping[str, Any]) -> KvWorkload:
        return KvWorkload(seed, process, options)

    def describe_workload(self, options: Mapping[str, Any]) -> str:
        """Return a summary such as "get 50%, put 50%, 1000 test keys, uniform, 100 bytes"."""
        parts = [f"{kind} {share:g}%" for kind, share in options["mix"].items()]
        parts.append(f"{options['keys']} {'real' if options.get('real_data') else 'test'} keys")
        if "conflicts" in options:
            parts.append(f"conflicts {options['conflicts']:g}%")
        else:
            parts.append(options["distribution"] + (f" {options['skew']:g}" if "skew" in options else ""))
        return ", ".join([*parts, f"{options['value_size']} bytes"])


KV_CLI: Final = KvCli()
