"""The arguments of a tool: their JSON Schema, made of the function's signature, and the check of what a model wrote.
Pure."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Annotated, Any, cast, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, ValidationError, create_model
from pydantic.errors import PydanticUserError
from pydantic.fields import FieldInfo
from pydantic.json_schema import GenerateJsonSchema

from ...agents._context import Context
from ...errors import DefinitionError, said
from ...messaging._serialization import clip
from ._protobuf_schema import readable

MOST = 5
"""Mistakes that a model is told of at once."""


class WrongArguments(Exception):
    """A model's mistake. The text is for the model."""


class _Schema(GenerateJsonSchema):
    """Without titles, which say nothing that the names don't, and cost tokens."""

    ignored_warning_kinds = {*GenerateJsonSchema.ignored_warning_kinds, "non-serializable-default"}  # noqa: RUF012

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False


class Arguments:
    """What a function takes from a model.

    Args:
        function: an annotated function.
        method: whether its first argument is `self`.
        described: what is said of the arguments, by name.
        names: what the annotations may name beside the function's globals.

    Attributes:
        schema: of the arguments, an object in JSON Schema.
        context: the name of the argument that takes the `Context`; empty for none.
        defaults: the values that Python gives to the arguments that a model leaves out, by name.

    Raises:
        DefinitionError: a model can't give such arguments; the text says what to write.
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
        self._names: dict[str, str] = {}  # by field: pydantic refuses some names
        parameters = list(inspect.signature(function).parameters.values())[1 if method else 0 :]
        for parameter in parameters:
            kind = self._kind(function, parameter, names or {})
            if kind is Context:
                self.context = parameter.name
                continue
            field = f"argument_{len(fields)}"
            words: dict[str, Any] = {"alias": parameter.name}
            if text := (described or {}).get(parameter.name):
                words["description"] = text
            kind, default = readable(kind), parameter.default
            if isinstance(default, FieldInfo):
                kind = Annotated[kind, default]
            elif default is not inspect.Parameter.empty and default is not ...:
                words["default"] = self.defaults[parameter.name] = default
            fields[field] = kind, Field(**words)
            self._names[field] = parameter.name
        self._model, self.schema = self._made(fields)

    def _kind(self, function: Callable[..., Any], parameter: inspect.Parameter, names: Mapping[str, Any]) -> Any:
        """The annotation of a parameter, resolved."""
        name, given = parameter.name, parameter.annotation
        if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            raise self._wrong(f"{parameter}: a model names each argument: write `{name}: list[str]`, say")
        if given is parameter.empty:
            raise self._wrong(f"{name!r} has no type: write `{name}: str`, say, or `{name}: Context` for the context")
        if isinstance(given, str) and given.strip("\"'").rpartition(".")[2] == "Context":
            return Context  # often imported for type checkers alone
        inner = inspect.unwrap(function)
        holder = SimpleNamespace(__annotations__={name: given})
        try:
            return get_type_hints(holder, getattr(inner, "__globals__", {}), dict(names), include_extras=True)[name]
        except Exception as error:
            raise self._wrong(
                f"{name}: {given}: {error}: define or import it above, outside of TYPE_CHECKING"
            ) from None

    def _made(self, fields: Mapping[str, Any]) -> tuple[type[BaseModel], dict[str, Any]]:
        config = ConfigDict(extra="forbid", protected_namespaces=())
        try:
            model: type[BaseModel] = create_model("Arguments", __config__=config, **fields)
            schema = model.model_json_schema(schema_generator=_Schema)
        except (PydanticUserError, TypeError) as error:
            why = str(error).partition("\n")[0]
            raise self._wrong(f"{why}: use types that JSON has, dataclasses or messages") from None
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
            told = [self._said(cast("dict[str, Any]", each)) for each in found[:MOST]]
            if len(found) > MOST:
                told.append(f"{len(found) - MOST} more mistakes")
            raise WrongArguments(f"Not called: {'; '.join(told)}. {self.usage}") from None
        except Exception as error:  # pydantic passes on what a validator or a default factory raises
            why = f"{type(error).__name__}: {clip(said(error), 300)}"
            raise WrongArguments(f"Not called: the arguments could not be checked ({why}). {self.usage}") from None
        return {
            name: getattr(given, field)
            for field, name in self._names.items()
            if field in given.model_fields_set or name not in self.defaults
        }

    @property
    def usage(self) -> str:
        """How the arguments are written."""
        kinds: dict[str, Any] = self.schema.get("properties", {})
        if not kinds:
            return "Write {}: it takes no arguments."
        needed: list[str] = self.schema.get("required", [])
        told = [f'"{name}": {_brief(kind)}{"" if name in needed else " (optional)"}' for name, kind in kinds.items()]
        return f"Write one JSON object: {{{', '.join(told)}}}."

    def _said(self, error: dict[str, Any]) -> str:
        where = clip(".".join(map(str, error["loc"])), 200)
        match error["type"]:
            case "json_invalid":
                return f"the arguments are not JSON ({error['msg'].removeprefix('Invalid JSON: ')})"
            case "model_type":
                return "the arguments are not a JSON object"
            case "missing":
                return f"{where!r} is missing"
            case "extra_forbidden":
                return f"there is no argument {clip(where, 80)!r}"
            case _:
                return f"{where!r}: {clip(error['msg'], 300)}, not {clip(repr(error['input']), 80)}"


def _brief(kind: dict[str, Any]) -> str:
    """A type in a word, or its schema."""
    if "enum" in kind:
        return " or ".join(map(json.dumps, kind["enum"]))
    return kind["type"] if kind.get("type") in ("string", "integer", "number", "boolean", "array") else _rest(kind)


def _rest(kind: dict[str, Any]) -> str:
    if "anyOf" in kind:
        return " or ".join(map(_brief, kind["anyOf"]))
    return "null" if kind.get("type") == "null" else "object"
