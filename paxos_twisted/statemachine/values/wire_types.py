"""Stand-ins for the types that msgspec cannot decode.

The encoding of a dataclass or a `Record` does not name its class, so msgspec refuses a union such as
`Booked | Canceled`. Each member of such a union is therefore sent and stored as a *stand-in*: a tagged struct with the
same name and fields. A class that contains such a union needs a stand-in too, because msgspec would read its
annotations.

Messages, logs and snapshots have the stand-ins. Methods, tables and callers only ever see the declared classes. Any
type that msgspec understands is its own wire type, and its values are not converted.
"""

from functools import cache, partial
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from paxos_twisted.statemachine.values.parts import (
    Alternatives,
    Constants,
    Entries,
    Fields,
    Items,
    Keywords,
    Part,
    Positions,
    walk,
)

TAG_FIELD: Final = "paxos.type"
"""The key that names the class of a value. It is not an identifier, so no field can have it."""

_STAND_INS: Final[dict[tuple[Any, bool], Any]] = {}
"""The stand-in of each class, by its annotation and by whether it is in an ambiguous union."""


class _Everything:
    """All classes."""

    def __contains__(self, cls: object) -> bool:
        return True


@cache
def is_native(part: Part) -> bool:
    """Return whether msgspec can decode a type as it was declared."""
    return not any(inner.is_misread or _is_ambiguous(inner) for _, inner in walk(part))


@cache
def _is_ambiguous(part: Part) -> bool:
    """Return whether a type is a union in which the encodings of a class and of another member look alike."""
    if not isinstance(part, Alternatives):
        return False
    containers = [member for member in part.members if isinstance(member, Fields | Items | Positions | Entries)]
    for is_array in (False, True):
        alike = [member for member in containers if _is_array(member) is is_array]
        are_tagged = all(isinstance(member, Fields) and member.tag is not None for member in alike)
        if len(alike) > 1 and not are_tagged:
            return True
    return False


def _is_array(part: Part) -> bool:
    return part.is_positional if isinstance(part, Fields) else not isinstance(part, Entries)


def _needs_tag(union: Alternatives, member: Part) -> bool:
    # All values of `TypedDict`s have the same class, so a tag could not be chosen.
    return _is_ambiguous(union) and isinstance(member, Fields) and not isinstance(member, Keywords)


def make_wire_type(part: Part) -> Any:
    """Return the type with which msgspec decodes the values of a type."""
    if is_native(part):
        return part.annotation
    wire_type: Any
    match part:
        case Fields():
            return _get_stand_in(part, is_tagged=False)
        case Alternatives():
            wire_type = Union[*(_make_member_type(part, member) for member in part.members)]
        case Items():
            item = make_wire_type(part.item)
            wire_type = tuple[item, ...] if part.cls is tuple else part.cls[item]  # type: ignore[valid-type]
        case Positions():
            wire_type = part.cls[*map(make_wire_type, part.items)]
        case Entries():
            wire_type = part.cls[make_wire_type(part.key), make_wire_type(part.value)]
        case Constants():
            wire_type = Literal[*part.values]
        case _:
            wire_type = part.cls or Any
    return Annotated[wire_type, *part.constraints] if part.constraints else wire_type


def _make_member_type(union: Alternatives, member: Any) -> Any:
    return _get_stand_in(member, is_tagged=True) if _needs_tag(union, member) else make_wire_type(member)


def _get_stand_in(part: Fields, *, is_tagged: bool) -> Any:
    key = part.annotation, is_tagged
    if key not in _STAND_INS:
        tag = part.name if is_tagged else part.tag
        _STAND_INS[key] = stand_in = msgspec.defstruct(
            part.name,
            [(field.name, Any, _convert_default(*field[1:])) for field in part.fields],
            tag=tag,
            tag_field=None if tag is None else TAG_FIELD,
            array_like=part.is_positional and not is_tagged,
            frozen=True,
            kw_only=True,
        )
        # The types are assigned last, because they may refer to the stand-in itself.
        stand_in.__annotations__ = {field.name: make_wire_type(field.part) for field in part.fields}
    return _STAND_INS[key]


def _convert_default(part: Part, default: Any, factory: Any) -> Any:
    if factory is not None:
        return msgspec.field(default_factory=lambda: pack(part, factory()))
    if default is msgspec.NODEFAULT or default is msgspec.UNSET or default is None or is_native(part):
        return msgspec.field(default=default)
    return msgspec.field(default_factory=partial(pack, part, default))


def pack(part: Part, value: Any) -> Any:
    """Convert a valid value to the wire type. An instance of a subclass loses its further fields."""
    is_tagged = False
    if isinstance(part, Alternatives) and not is_native(part):
        member = part.select(value, _Everything()) or part
        is_tagged = _needs_tag(part, member)
        part = member
    if not is_tagged and (is_native(part) or not part.list_parts()):
        return value
    items = [(name, pack(inner, item)) for name, inner, item in part.split(value)]
    if isinstance(part, Fields):
        return _get_stand_in(part, is_tagged=is_tagged)(**{str(name): item for name, item in items})
    return part.join(items)


def unpack(part: Part, value: Any) -> Any:
    """Convert a decoded value of the wire type to the declared type."""
    is_tagged = False
    if isinstance(part, Alternatives) and not is_native(part):
        member = _index_stand_ins(part).get(type(value)) or part.select(value) or part
        is_tagged = _needs_tag(part, member)
        part = member
    if not is_tagged and (is_native(part) or not part.list_parts()):
        return value
    return part.join([(name, unpack(inner, item)) for name, inner, item in part.split(value)])


@cache
def _index_stand_ins(union: Alternatives) -> dict[Any, Part]:
    """Return the members of a union that are classes, by their wire types."""
    return {_make_member_type(union, member): member for member in union.members if isinstance(member, Fields)}
