"""Reads the default arguments of a tool from its JSON Schema. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

OMITTED = "(omitted, so the tool chooses the value)"
"""What an approver sees for an omitted argument whose default is not in the schema."""

type Schema = Mapping[str, Any]


def with_defaults(value: Any, schema: Schema, root: Schema | None = None) -> Any:
    """Return JSON arguments together with the omitted ones, at every depth."""
    root = root or schema
    schema = schema_of(value, schema, root)
    if type(value) is list:
        return [with_defaults(each, item_schema(schema), root) for each in value]  # pyright: ignore[reportUnknownVariableType]
    if type(value) is not dict:
        return value
    fields: dict[str, Any] = value  # pyright: ignore[reportUnknownVariableType]
    given = {name: with_defaults(each, field_schema(schema, name), root) for name, each in fields.items()}
    omitted = [name for name in _object(schema.get("properties")) if name not in given]
    return given | {name: field_schema(schema, name).get("default", OMITTED) for name in omitted}


def schema_of(value: Any, schema: Schema, root: Schema) -> Schema:
    """Follow references and unions to the schema of a value. It is empty if several alternatives fit."""
    followed: set[int] = set()
    while id(schema) not in followed:
        followed.add(id(schema))
        match schema:
            case {"$ref": str(reference)}:
                schema = _referenced(reference, root)
            case {"anyOf": [*options]} | {"oneOf": [*options]} | {"allOf": [*options]} if "properties" not in schema:
                fitting = [each for each in map(_object, options) if _may_describe(each, value, root)]
                schema = fitting[0] if len(fitting) == 1 else {}
            case _:
                break
    return schema


def field_schema(schema: Schema, name: str) -> Schema:
    return _object(_object(schema.get("properties")).get(name, schema.get("additionalProperties")))


def item_schema(schema: Schema) -> Schema:
    return _object(schema.get("items"))


def _may_describe(option: Schema, value: Any, root: Schema) -> bool:
    """Rule out an alternative by its type, by a required field, or by the tag of a union."""
    if isinstance(reference := option.get("$ref"), str):
        option = _referenced(reference, root)
    kind = option.get("type")
    if not isinstance(value, dict):
        return kind not in ("null", "object") and (kind == "array") == isinstance(value, list)
    fields = _object(value)
    has_tags = all(field_schema(option, name).get("const", each) == each for name, each in fields.items())
    return kind == "object" and has_tags and all(name in fields for name in option.get("required") or ())


def _referenced(reference: str, root: Schema) -> Schema:
    for name in reference.split("/")[1:]:
        root = _object(root.get(name))
    return root


def _object(value: Any) -> Schema:
    """A schema may also be a boolean."""
    return value if isinstance(value, Mapping) else {}  # pyright: ignore[reportUnknownVariableType]
