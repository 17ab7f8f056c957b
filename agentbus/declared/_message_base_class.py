"""The `Message` base class, which turns a class statement into a protobuf class.

The metaclass reads the annotations, adds a descriptor to protobuf's default pool, and returns the class that protobuf
generates. That class is not a real subclass of `Message`, because protobuf's classes cannot have Python bases. The
metaclass makes `isinstance` and `issubclass` accept it anyway.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, cast, dataclass_transform

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message as ProtobufMessage
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.reflection import GeneratedProtocolMessageType
from google.protobuf.timestamp_pb2 import Timestamp

from ..errors import DefinitionError
from ._annotation_to_protobuf import MESSAGE, field
from ._class_parser import drafted
from ._field_access import KEPT, access, wrap_constructor
from ._field_type_changes import check_when_parsing
from ._stored_names import without_package

unreported: set[str] = set()
"""The full names of types with a default package. The first use of a type over NATS warns, and removes its name."""
NOTEBOOK = "notebook"
"""The default package of classes that are not declared in a file."""
_declared: dict[str, tuple[bytes, type[ProtobufMessage]]] = {}
"""The serialized descriptor and the class of each declared message, by full name."""


class _Declaration(type):
    """The metaclass of `Message`. It returns a protobuf class for each class statement."""

    def __new__(cls, name: str, bases: tuple[type, ...], body: dict[str, Any], *, package: str | None = None) -> Any:
        if not bases:
            return super().__new__(cls, name, bases, body)
        if len(bases) > 1:
            others = ", ".join(base.__name__ for base in bases if base is not Message)
            raise _inheritance_error(name, others)
        return _declare(name, body, package, sys._getframe(1))  # pyright: ignore[reportPrivateUsage]

    def __instancecheck__(cls, instance: object) -> bool:
        return cls.__subclasscheck__(type(instance))

    def __subclasscheck__(cls, subclass: type) -> bool:
        if type(subclass) is cls.__class__:
            return True
        name = getattr(getattr(subclass, "DESCRIPTOR", None), "full_name", "")
        return name in _declared and _declared[name][1] is subclass


if TYPE_CHECKING:

    @dataclass_transform(kw_only_default=True, field_specifiers=(field,))
    class Message(ProtobufMessage):
        """The base class of a message that is declared in Python."""

        def __init_subclass__(cls, *, package: str | None = None) -> None: ...

else:

    class Message(metaclass=_Declaration):
        """The base class of a message that is declared in Python::

            class Reading(Message, package="climate"):
                room: str
                celsius: float = 0.0

        This creates the protobuf class ``climate.Reading``. Always pass `package`. See docs/guides/messages.md.

        Names may contain only ASCII letters, digits and `_`. You can execute the same declaration twice, as in a
        notebook, where the default package is `notebook`. A second declaration that has the same full name but
        describes a different message raises `DefinitionError`.

        An optional field that is not set reads as None. An enum field reads as the enum's member, or as a plain `int`
        if the received number matches no member. The elements of a list of enums are always plain `int` values.

        The declaration adds about 100 bytes to each stored event of a type with five fields.

        A message from an agentbus sender is refused if the sender's declaration conflicts with this one. Other bytes,
        such as those of a plain client or of your own database, have no declaration. If they were written when a field
        had another type, they are read as follows. If parsing fails, it raises a `SchemaMismatch` that names the field.
        Classes that are generated from `.proto` files have no such checks.

        * Between `int` and `float`, the value is converted if the conversion is exact. Otherwise parsing fails.
        * Between a number and a string, a message or a time, parsing fails. It also fails from a list of numbers to one
          number.
        * From one message type to another, the fields that have the same name in both types are read. If no field
          matches, a warning is logged.
        * Among `int`, `bool` and enums, between `str` and `bytes`, and from `X` to `list[X]`, protobuf reads the value
          as the new type.
        * Between `list[int]` and `list[float]`, and from `str` to a list of numbers, the change cannot be detected, and
          the values may be wrong.

        A `Time` field takes the same values in the constructor, in an assignment and in `from_dict`. A string needs a
        time zone even in JSON, and may have a space in place of `T`.

        A list field also takes a tuple, a set or a generator, but a string or a dict raises `TypeError`. Passing None
        for a single-valued field that is not optional causes a warning, because the receiver would read a zero or empty
        value. These checks do not cover protobuf's own `add` and `extend`, or a JSON ``null``, which means that the
        field is not set.
        """


def _inheritance_error(name: str, bases: str) -> DefinitionError:
    return DefinitionError(
        f"class {name} cannot inherit from {bases}, because protobuf messages have no inheritance. Derive it from "
        f"Message alone, and declare the fields of {bases} in it again."
    )


def _refuse_declared_bases(name: str, bases: tuple[type, ...], /, **_: object) -> dict[str, object]:
    if inherited := [base.__name__ for base in bases if issubclass(base, Message)]:
        raise _inheritance_error(name, ", ".join(inherited))
    return {}


# `class B(A)` calls the metaclass of A, which must be exactly protobuf's own. That metaclass fails with "type() takes
# at most 3 arguments". Python calls `__prepare__` first, and the hook changes nothing for other class statements.
with suppress(TypeError):  # a build of protobuf whose types are immutable keeps its own error
    cast("Any", type(Timestamp)).__prepare__ = staticmethod(_refuse_declared_bases)


def declared() -> Mapping[str, type[ProtobufMessage]]:
    """The declared classes, by full name."""
    return {name: made for name, (_, made) in _declared.items()}


def _declare(name: str, body: Mapping[str, Any], package: str | None, frame: FrameType) -> type[ProtobufMessage]:
    module: str = body["__module__"]
    by_default = package is None
    package = _package_of(module) if package is None else package
    full_name = f"{package}.{name}" if package else name
    draft = drafted(name, package, body, frame)
    description = draft.file.SerializeToString(deterministic=True)
    before = _declared.get(full_name)
    if before is not None:
        if before[0] != description:
            raise DefinitionError(_differs(full_name, package, before))
        if not by_default:
            without_package.discard(before[1])
        return before[1]
    descriptor = _described(description, full_name)
    made: Any = GeneratedProtocolMessageType(
        name,
        (ProtobufMessage,),
        {
            "DESCRIPTOR": descriptor,
            "__module__": module,
            "__qualname__": body["__qualname__"],
            "__doc__": body.get("__doc__"),
            **KEPT,
            **access(draft.shapes),
        },
    )
    if any(shape.key for shape in draft.shapes.values()):
        for entry in descriptor.nested_types:  # the pure Python protobuf needs classes for map entries
            GetMessageClass(entry)
    check_when_parsing(made, nested=any(shape.key or shape.kind.type == MESSAGE for shape in draft.shapes.values()))
    wrap_constructor(made, draft.shapes)  # wraps `__init__`, which parsing must not pay for
    _declared[full_name] = description, made
    if by_default:
        unreported.add(full_name)
        without_package.add(made)
    return made


def _described(description: bytes, full_name: str) -> Descriptor:
    pool = descriptor_pool.Default()
    try:
        pool.AddSerializedFile(description)
        return pool.FindMessageTypeByName(full_name)
    except (TypeError, KeyError) as error:
        try:
            there = pool.FindMessageTypeByName(full_name).file.name
        except KeyError:
            raise DefinitionError(f"{full_name}: protobuf rejected the declaration: {error}") from None
        raise DefinitionError(
            f"{full_name} is already defined in {there}. Either import it, or declare the message with another package="
        ) from None


def _differs(full_name: str, package: str, before: tuple[bytes, type[ProtobufMessage]]) -> str:
    if package == NOTEBOOK:
        return f"{full_name} had other fields before: restart the notebook's kernel, or give the class another name"
    where = before[1].__module__
    return (
        f"{full_name} is declared with other fields in module {where!r}: import it from there, or give one of the two "
        "another package="
    )


def _package_of(module: str) -> str:
    """Return the default package: the name of the module's file, whether the file is run or imported."""
    file = getattr(sys.modules.get(module), "__file__", None)
    if not file:
        return NOTEBOOK if module == "__main__" else _as_package(module.rpartition(".")[2])
    path = Path(file)
    return _as_package(path.parent.name if path.stem in ("__init__", "__main__") else path.stem)


def _as_package(name: str) -> str:
    """Convert a name to lower case, and replace characters that are invalid in a package with ``_``."""
    clean = "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in name.lower())
    return f"_{clean}" if not clean or clean[0].isdigit() else clean
