"""The types and permissions of one version of an application, on which its clients and replicas must agree."""

from collections.abc import Collection, Iterable, Iterator
from enum import Enum
from functools import cached_property, partial
from typing import Any

import msgspec
from msgspec import inspect

from paxos_twisted.protocol.schema import Schema, compute_digest, find_mismatch
from paxos_twisted.statemachine.applications.methods import Interface, Signature
from paxos_twisted.statemachine.applications.permission_templates import PermissionTemplate, escape_braces
from paxos_twisted.statemachine.stack_budget import SmallBudgetExceededError, run_with_small_budget
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.topics import TopicDirectory
from paxos_twisted.statemachine.values.normalizers import decode_untyped
from paxos_twisted.statemachine.values.shapes import describe_type, find_excess, find_member


class _Tagged(msgspec.Struct, array_like=True):
    """The start of an encoded operation."""

    tag: str


class Contract:
    """The schemas of one version, and the checks that follow from them.

    Args:
        interface: Its methods.
        tables: Its tables.
        topics: Its topics, if it has any.
        later_members: The `Enum` members that only later versions have.
    """

    def __init__(
        self,
        interface: Interface,
        tables: Iterable[Table[Any, Any]],
        topics: TopicDirectory | None,
        later_members: Collection[Enum],
    ) -> None:
        self._interface = interface
        self._tables = tables
        self._families = {} if topics is None else dict(topics.list_families())
        self._later_members = later_members
        signatures = [signature for each in interface.signatures.values() for signature in each]
        self._public = {each.tag: each for each in signatures if not interface.options[each.name].is_internal}
        self._internal = [each for each in signatures if each.tag not in self._public]
        self._op_infos = {tag: inspect.type_info(signature.op_type) for tag, signature in self._public.items()}
        self.checks_calls = bool(later_members) or any(
            each.has_decimals or not each.is_flat for each in self._public.values()
        )
        """Whether `describe_invalid_call` can object to a call that has been decoded."""

    @cached_property
    def public_schema(self) -> Schema:
        """The shapes of everything that clients send or receive."""
        types = {f"topic {name}": family.value_type.wire_type for name, family in self._families.items()}
        for tag, signature in self._public.items():
            types |= {f"arguments of {tag}": signature.op_type, f"result of {tag}": signature.described_result_type}
        return self._describe(types)

    @cached_property
    def public_digest(self) -> str:
        """The digest of `public_schema`."""
        return compute_digest(self.public_schema)

    @cached_property
    def digest(self) -> str:
        """The digest of the shapes of everything that one replica encodes and another one decodes."""
        types = {f"table {number} {table.name}": table.wire_type for number, table in enumerate(self._tables)}
        types |= {f"arguments of {signature.tag}": signature.op_type for signature in self._internal}
        return compute_digest(self.public_schema | self._describe(types))

    def _describe(self, types: dict[str, Any]) -> Schema:
        return {key: describe_type(annotation, self._later_members) for key, annotation in types.items()}

    def compare(self, cluster: Schema) -> dict[Any, str]:
        """Compare this contract, as a client's, with the cluster's schema.

        Returns:
            The reason why each operation type or topic family cannot be used. What the cluster lacks altogether is not
            included, because the node rejects that itself.
        """
        keys: dict[str, Any] = {f"topic {name}": family for name, family in self._families.items()}
        for tag, signature in self._public.items():
            keys |= {f"result of {tag}": signature.op_type, f"arguments of {tag}": signature.op_type}
        problems = {}
        for key in keys.keys() & cluster.keys():
            is_request = key.startswith("arguments")
            may_narrow = key.startswith("result")
            problem = find_mismatch(self.public_schema[key], cluster[key], is_request=is_request, may_narrow=may_narrow)
            if problem and (is_request or keys[key] not in problems):
                problems[keys[key]] = f"the client's class differs from the cluster's in the {key}: {problem}"
        return problems

    def describe_invalid_call(self, encoded: bytes, *, is_json: bool = False) -> str:
        """Return why a call of a known signature must not enter the log, or "" if it may or the signature is unknown.

        Raises:
            msgspec.DecodeError: It is not a call.
        """
        decode: Any = msgspec.json.decode if is_json else msgspec.msgpack.decode
        tag = decode(encoded, type=_Tagged).tag
        signature: Signature | None = self._public.get(tag)
        if signature is None:
            return ""
        try:
            # A `__post_init__` that only just fits into this stack could overflow that of a node that decodes the log.
            op = run_with_small_budget(partial(decode, encoded, type=signature.op_type))
            untyped = decode(encoded) if is_json else decode_untyped(encoded)
            info = self._op_infos[tag]
            problem = (
                find_excess(info, untyped)
                or find_member(info, untyped, self._later_members)
                or signature.describe_extreme_decimal(op)
            )
        except msgspec.ValidationError as error:
            problem = signature.explain(error)
        except msgspec.DecodeError:
            raise
        except SmallBudgetExceededError:
            problem = "an argument raised RecursionError"
        except Exception as error:  # From a `__post_init__`. msgspec converts only `ValueError` and `TypeError`.
            problem = f"an argument raised {type(error).__name__}"
        return problem and f"invalid arguments for {signature.name}: {problem:.300}"

    def describe_ambiguous_permission(self) -> str:
        """Return why granting one of the permissions could grant something else as well, or "" if none can."""
        return next(filter(None, (template.describe_ambiguity() for template, _ in self._list_permissions())), "")

    @cached_property
    def permission_forms(self) -> list[str]:
        """The permissions of all methods and topics, as `StateMachine.permission_forms`."""
        return [template.to_form(integers) for template, integers in self._list_permissions()]

    def _list_permissions(self) -> Iterator[tuple[PermissionTemplate, list[str]]]:
        """Yield each permission, with the names of the integer arguments that it can refer to."""
        for signature in self._public.values():
            integers = [name for name, each in signature.parameters.items() if each.part.cls is int]
            for text in self._interface.options[signature.name].permissions:
                yield PermissionTemplate(text), integers
        for name, family in self._families.items():
            topic = escape_braces(name).replace("*", "{name}")
            for text in family.permissions:
                yield PermissionTemplate(escape_braces(text).replace("{{topic}}", topic)), []
