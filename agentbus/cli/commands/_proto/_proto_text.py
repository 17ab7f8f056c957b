"""Convert a file descriptor to the text of a .proto file. This module does no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, cast

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    ServiceDescriptorProto,
)
from google.protobuf.message import Message

from agentbus.errors import ConfigurationError

Type = FieldDescriptorProto
TYPES: Mapping[int, str] = {
    number: name.removeprefix("TYPE_").lower() for name, number in FieldDescriptorProto.Type.items()
}
LAST_NUMBER = 2**29 - 1
LAST_VALUE = 2**31 - 1
_INDENT = "  "


def proto_text(file: FileDescriptorProto, comments: Mapping[str, str] | None = None) -> str:
    """Return the text of the file, without custom options.

    Args:
        file: the descriptor, from protoc or a descriptor pool.
        comments: the comments to put before messages, by full name.

    Raises:
        ConfigurationError: the file uses a protobuf edition, groups or extensions.
    """
    syntax = file.syntax or "proto2"
    if syntax not in ("proto2", "proto3") or file.extension:
        raise ConfigurationError(
            f"{file.name} has {'extensions' if file.extension else syntax}: ask for its .proto file"
        )
    parts = [f'syntax = "{syntax}";']
    if file.package:
        parts.append(f"package {file.package};")
    public = set(file.public_dependency)
    imports = [f"import {'public ' * (at in public)}{_quoted(name)};" for at, name in enumerate(file.dependency)]
    parts += ["\n".join(group) for group in (imports, [f"option {one};" for one in _options(file.options)]) if group]
    prefix = f"{file.package}." if file.package else ""
    writer = _Writer(syntax, comments or {})
    parts += ["\n".join(writer.enum(one)) for one in file.enum_type]
    parts += ["\n".join(writer.message(one, prefix)) for one in file.message_type]
    parts += ["\n".join(_service(one)) for one in file.service]
    return "\n\n".join(parts) + "\n"


class _Writer:
    def __init__(self, syntax: str, comments: Mapping[str, str]) -> None:
        self._syntax = syntax
        self._comments = comments

    def message(self, message: DescriptorProto, prefix: str) -> Iterator[str]:
        full_name = f"{prefix}{message.name}"
        for line in self._comments.get(full_name, "").strip().splitlines():
            yield f"// {line.strip()}".rstrip()
        yield f"message {message.name} {{"
        yield from _indented(f"option {one};" for one in _options(message.options))
        for enum in message.enum_type:
            yield from _indented(self.enum(enum))
        entries = {f".{full_name}.{one.name}": one for one in message.nested_type if one.options.map_entry}
        for nested in message.nested_type:
            if not nested.options.map_entry:
                yield from _indented(self.message(nested, f"{full_name}."))
        opened: set[int] = set()
        for field in message.field:
            if not field.HasField("oneof_index") or field.proto3_optional:
                yield from _indented([self._field(field, entries)])
            elif field.oneof_index not in opened:
                opened.add(field.oneof_index)
                members = [one for one in message.field if one.HasField("oneof_index")]
                yield f"{_INDENT}oneof {message.oneof_decl[field.oneof_index].name} {{"
                yield from _indented(
                    _indented(self._field(one, {}) for one in members if one.oneof_index == field.oneof_index)
                )
                yield f"{_INDENT}}}"
        yield from _indented(_reserved(message.reserved_range, message.reserved_name, LAST_NUMBER, 1))
        if message.extension or message.extension_range:
            raise ConfigurationError(f"{full_name} has extensions: ask for its .proto file")
        yield "}"

    def enum(self, enum: EnumDescriptorProto) -> Iterator[str]:
        yield f"enum {enum.name} {{"
        yield from _indented(f"option {one};" for one in _options(enum.options))
        yield from _indented(f"{one.name} = {one.number}{_bracketed(_options(one.options))};" for one in enum.value)
        yield from _indented(_reserved(enum.reserved_range, enum.reserved_name, LAST_VALUE, 0))
        yield "}"

    def _field(self, field: FieldDescriptorProto, entries: Mapping[str, DescriptorProto]) -> str:
        options = list(_options(field.options))
        if field.HasField("default_value"):
            default = field.default_value
            if field.type == Type.TYPE_BYTES:  # escaped already
                default = f'"{default}"'
            options.append(f"default = {_quoted(default) if field.type == Type.TYPE_STRING else default}")
        if field.json_name and field.json_name != _json_name(field.name):
            options.append(f"json_name = {_quoted(field.json_name)}")
        rest = f"{field.name} = {field.number}{_bracketed(options)};"
        entry = entries.get(field.type_name)
        if entry is not None:
            return f"map<{_type(entry.field[0])}, {_type(entry.field[1])}> {rest}"
        return f"{self._label(field)}{_type(field)} {rest}"

    def _label(self, field: FieldDescriptorProto) -> str:
        if field.label == Type.LABEL_REPEATED:
            return "repeated "
        if field.label == Type.LABEL_REQUIRED:
            return "required "
        in_oneof = field.HasField("oneof_index") and not field.proto3_optional
        return "optional " if field.proto3_optional or (self._syntax == "proto2" and not in_oneof) else ""


def _type(field: FieldDescriptorProto) -> str:
    if field.type == Type.TYPE_GROUP:
        raise ConfigurationError(f"the field {field.name} is a group: ask for its .proto file")
    return field.type_name or TYPES[field.type]


def _service(service: ServiceDescriptorProto) -> Iterator[str]:
    yield f"service {service.name} {{"
    for method in service.method:
        input_type = f"{'stream ' * method.client_streaming}{method.input_type}"
        output_type = f"{'stream ' * method.server_streaming}{method.output_type}"
        yield f"{_INDENT}rpc {method.name}({input_type}) returns ({output_type});"
    yield "}"


def _options(options: Message) -> Iterator[str]:
    """Yield protobuf's built-in options, except those that the syntax already expresses."""
    for field, value in options.ListFields():
        if field.is_extension or field.type == FieldDescriptor.TYPE_MESSAGE or field.name == "map_entry":
            continue
        for one in cast("Sequence[Any]", value if hasattr(value, "append") else (value,)):
            if field.enum_type is not None:
                yield f"{field.name} = {field.enum_type.values_by_number[one].name}"
            elif isinstance(one, str):
                yield f"{field.name} = {_quoted(one)}"
            else:
                yield f"{field.name} = {str(one).lower()}"


def _reserved(ranges: Iterable[Message], names: Iterable[str], last: int, beyond: int) -> Iterator[str]:
    """Yield the ``reserved`` lines. `beyond` is 1 for messages, whose range ends are exclusive, and 0 for enums."""
    range_texts: list[str] = []
    for one in ranges:
        start, end = getattr(one, "start"), getattr(one, "end") - beyond  # noqa: B009
        range_texts.append(f"{start}" if start == end else f"{start} to {'max' if end >= last else end}")
    if range_texts:
        yield f"reserved {', '.join(range_texts)};"
    if quoted := [_quoted(name) for name in names]:
        yield f"reserved {', '.join(quoted)};"


def _bracketed(options: Iterable[str]) -> str:
    joined = ", ".join(options)
    return f" [{joined}]" if joined else ""


def _indented(lines: Iterable[str]) -> Iterator[str]:
    return (f"{_INDENT}{line}" for line in lines)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def _json_name(name: str) -> str:
    """Return the JSON name that protoc derives from a field name. ``by_room`` becomes ``byRoom``."""
    made, up = "", False
    for letter in name:
        if letter == "_":
            up = True
        else:
            made += letter.upper() if up else letter
            up = False
    return made
