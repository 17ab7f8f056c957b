"""Derives the JSON Schema of a tool's arguments from its signature, and validates the model's arguments. Pure.

Arguments may be protobuf messages, which are described by their descriptors and parsed from JSON.
"""

from __future__ import annotations

import inspect
import json
import operator
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Annotated, Any, ForwardRef, cast, get_args, get_origin, get_type_hints

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    TypeAdapter,
    ValidationError,
    create_model,
)
from pydantic.errors import PydanticUserError
from pydantic.fields import FieldInfo
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import CoreSchema, core_schema

from ..._lowlevel import is_message_type
from ..._support._type_aliases import unalias
from ..._support._validation import signature_of
from ..._text._strings import clip
from ...agents._handler_context import Context
from ...errors import DefinitionError

_INTEGERS = ("int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64")
_KINDS: dict[int, dict[str, Any]] = {
    **{getattr(FieldDescriptor, f"TYPE_{name.upper()}"): {"type": "integer"} for name in _INTEGERS},
    FieldDescriptor.TYPE_DOUBLE: {"type": "number"},
    FieldDescriptor.TYPE_FLOAT: {"type": "number"},
    FieldDescriptor.TYPE_BOOL: {"type": "boolean"},
    FieldDescriptor.TYPE_STRING: {"type": "string"},
    FieldDescriptor.TYPE_BYTES: {"type": "string", "contentEncoding": "base64"},
}
_KNOWN: dict[str, dict[str, Any]] = {
    "google.protobuf.Timestamp": {"type": "string", "format": "date-time"},
    "google.protobuf.Duration": {"type": "string", "description": "seconds, such as 1.5s"},
}


MOST = 5
"""Maximum number of validation errors that are reported to the model at once."""


class WrongArguments(Exception):
    """The model wrote invalid arguments. The message is meant for the model."""


class _Schema(GenerateJsonSchema):
    """Generates schemas without titles, which only repeat the names and cost tokens."""

    ignored_warning_kinds = {*GenerateJsonSchema.ignored_warning_kinds, "non-serializable-default"}  # noqa: RUF012

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False


def output_schema(function: Callable[..., Any], names: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the JSON Schema of a function's result, if its annotation describes an object with known fields."""
    holder = SimpleNamespace(__annotations__={"result": signature_of(function).return_annotation})
    try:
        scope = getattr(inspect.unwrap(function), "__globals__", {})
        kind = unalias(get_type_hints(holder, scope, dict(names), include_extras=True)["result"])
        if kind in (str, type(None), inspect.Signature.empty) or is_message_type(kind):
            return None  # The JSON of a message has strings in place of large integers.
        schema = TypeAdapter[Any](kind).json_schema(mode="serialization", schema_generator=_Schema)
    except Exception:  # A tool works without this schema, and its annotation may be meant only for type checkers.
        return None
    return schema if schema.get("type") == "object" and schema.get("properties") else None


class Arguments:
    """Describes and validates the arguments that a function takes from a model.

    Args:
        function: An annotated function.
        method: Whether its first argument is `self`.
        described: The description of each argument, by name.
        names: Names that the annotations may use in addition to the function's globals.

    Attributes:
        schema: The JSON Schema of the arguments object.
        context: The name of the `Context` argument, or an empty string if there is none.
        defaults: The Python default of each optional argument, by name.

    Raises:
        DefinitionError: A model cannot supply these arguments. The message explains what to change.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        *,
        method: bool = False,
        described: Mapping[str, str] | None = None,
        names: Mapping[str, Any] | None = None,
    ) -> None:
        self._where = getattr(function, "__qualname__", repr(function))
        self.context = ""
        self.defaults: dict[str, Any] = {}
        fields: dict[str, Any] = {}
        self._names: dict[str, str] = {}  # field name to argument name, because pydantic refuses some names
        parameters = list(signature_of(function).parameters.values())[1 if method else 0 :]
        for parameter in parameters:
            kind = self._kind(function, parameter, names or {})
            if kind is Context:
                self.context = parameter.name
                continue
            field = f"argument_{len(fields)}"
            words: dict[str, Any] = {"alias": parameter.name}
            if text := (described or {}).get(parameter.name):
                words["description"] = text
            default = parameter.default
            if isinstance(default, FieldInfo):
                kind = Annotated[kind, default]
            elif default is not inspect.Parameter.empty and default is not ...:
                words["default"] = self.defaults[parameter.name] = default
            fields[field] = kind, Field(**words)
            self._names[field] = parameter.name
        self._model, self.schema = self._made(fields)

    def _kind(self, function: Callable[..., Any], parameter: inspect.Parameter, names: Mapping[str, Any]) -> Any:
        """Return the annotation of a parameter, resolved and prepared for pydantic."""
        name, given = parameter.name, parameter.annotation
        given = given.__forward_arg__ if isinstance(given, ForwardRef) else given
        if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            raise self._wrong(
                f"{parameter} is not supported, because a model passes each argument by name. Write, for example, "
                f"`{name}: list[str]`"
            )
        if given is parameter.empty:
            raise self._wrong(
                f"{name!r} has no type. Write, for example, `{name}: str`, or `{name}: Context` for the context"
            )
        if isinstance(given, str) and given.strip("\"'").rpartition(".")[2] == "Context":
            return Context  # often imported for type checkers alone
        inner = inspect.unwrap(function)
        holder = SimpleNamespace(__annotations__={name: given})
        try:
            hints = get_type_hints(holder, getattr(inner, "__globals__", {}), dict(names), include_extras=True)
            return readable(hints[name])
        except Exception as error:
            raise self._wrong(
                f"{name}: {given}: {error}. Define or import it above, outside of TYPE_CHECKING"
            ) from None

    def _made(self, fields: Mapping[str, Any]) -> tuple[type[BaseModel], dict[str, Any]]:
        config = ConfigDict(extra="forbid", protected_namespaces=())
        try:
            model: type[BaseModel] = create_model("Arguments", __config__=config, **fields)
            schema = model.model_json_schema(schema_generator=_Schema)
        except (PydanticUserError, TypeError) as error:
            why = str(error).partition("\n")[0]
            raise self._wrong(f"{why}. Use JSON types, dataclasses or messages") from None
        schema.pop("title", None)
        return model, schema

    def _wrong(self, text: str) -> DefinitionError:
        return DefinitionError(f"tool {self._where}: {text}")

    def read(self, written: str) -> dict[str, Any]:
        """The arguments that a model wrote, and the defaults of ``Field``, by name. Raises `WrongArguments`."""
        try:
            given = self._model.model_validate_json(written.strip().encode("utf-8", "replace") or b"{}")
        except ValidationError as error:
            found = error.errors(include_url=False, include_context=False)
            mistakes = [self._describe_mistake(cast("dict[str, Any]", each)) for each in found[:MOST]]
            if len(found) > MOST:
                mistakes.append(f"{len(found) - MOST} more mistakes")
            raise WrongArguments(f"Not called: {'; '.join(mistakes)}. {self.usage}") from None
        except Exception as error:  # pydantic passes on what a validator or a default factory raises
            why = type(error).__name__  # The caller may be a gateway's client.
            raise WrongArguments(f"Not called: the arguments could not be checked ({why}). {self.usage}") from None
        return {
            name: getattr(given, field)
            for field, name in self._names.items()
            if field in given.model_fields_set or name not in self.defaults
        }

    @property
    def usage(self) -> str:
        """The instructions for the model on how to write the arguments."""
        kinds: dict[str, Any] = self.schema.get("properties", {})
        if not kinds:
            return "Write {}: it takes no arguments."
        needed: list[str] = self.schema.get("required", [])
        named: dict[str, Any] = self.schema.get("$defs", {})
        descriptions = [
            f'"{name}": {_brief(kind, named)}{"" if name in needed else " (optional)"}' for name, kind in kinds.items()
        ]
        return f"Write one JSON object: {{{', '.join(descriptions)}}}."

    def _describe_mistake(self, error: dict[str, Any]) -> str:
        where = clip(".".join(map(str, error["loc"])), 200)
        match error["type"]:
            case "json_invalid":
                return f"the arguments are not JSON ({error['msg'].removeprefix('Invalid JSON: ')})"
            case "model_type" if not where:
                return "the arguments are not a JSON object"
            case "missing":
                return f"{where!r} is missing"
            case "extra_forbidden":
                return f"there is no argument {clip(where, 80)!r}"
            case _:
                return f"{where!r}: {clip(error['msg'], 300)}, not {clip(repr(error['input']), 80)}"


def _brief(kind: dict[str, Any], definitions: Mapping[str, Any]) -> str:
    """Describe a type in a few words. `definitions` contains the named types, such as enums."""
    kind = definitions.get(kind.get("$ref", "").rpartition("/")[2], kind)
    if "enum" in kind:
        return " or ".join(map(json.dumps, kind["enum"]))
    if "anyOf" in kind:
        return " or ".join(_brief(each, definitions) for each in kind["anyOf"])
    return kind["type"] if kind.get("type") in ("string", "integer", "number", "boolean", "array", "null") else "object"


class _Shape:
    """A pydantic annotation that parses and describes a protobuf message."""

    def __init__(self, kind: type[Message]) -> None:
        self._kind = kind

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_plain_validator_function(self._read)

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        return schema_of(self._kind.DESCRIPTOR)

    def _read(self, value: Any) -> Message:
        try:
            return json_format.ParseDict(value, self._kind(), max_recursion_depth=64)
        except (json_format.ParseError, RecursionError, TypeError, AttributeError) as error:
            raise ValueError(str(error)) from None


def readable(annotation: Any, above: tuple[Any, ...] = ()) -> Any:
    """Return the annotation without aliases, and with its message types marked so that pydantic can read them.

    `above` lists the enclosing aliases. A recursive alias is expanded once, and pydantic handles the rest.
    """
    if (meant := unalias(annotation)) is not annotation:
        return annotation if annotation in above else readable(meant, (*above, annotation))
    if is_message_type(annotation):
        return Annotated[annotation, _Shape(annotation)]
    parts = get_args(annotation)
    inner = tuple(readable(part, above) for part in parts)
    return annotation if all(map(operator.is_, parts, inner, strict=True)) else get_origin(annotation)[inner]


def schema_of(descriptor: Any, above: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return the JSON Schema of a message. `above` lists the enclosing types, so that recursion ends."""
    name = descriptor.full_name
    if name.startswith("google.protobuf."):
        return dict(_KNOWN.get(name, {}))
    if name in above:
        return {"type": "object"}
    fields = {field.name: _field(field, (*above, name)) for field in descriptor.fields}
    return {"type": "object", "properties": fields, "additionalProperties": False}


def _field(field: Any, above: tuple[str, ...]) -> dict[str, Any]:
    kind = field.message_type
    if kind is not None and kind.GetOptions().map_entry:
        return {"type": "object", "additionalProperties": _field(kind.fields_by_name["value"], above)}
    if kind is not None:
        one = schema_of(kind, above)
    elif field.enum_type is not None:
        one = {"type": "string", "enum": [value.name for value in field.enum_type.values]}
    else:
        one = dict(_KINDS[field.type])
    return {"type": "array", "items": one} if _repeated(field) else one


def _repeated(field: Any) -> bool:
    repeated = getattr(field, "is_repeated", None)  # since protobuf 6.31; `label` is deprecated there
    return field.label == FieldDescriptor.LABEL_REPEATED if repeated is None else repeated
