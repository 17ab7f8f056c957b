"""Classes and functions as Markdown. Griffe reads the docstrings; the defaults are those of the running code."""

from __future__ import annotations

import dataclasses
import enum
import inspect
import logging
import re
from collections.abc import Iterator, Mapping
from functools import cache
from importlib import import_module
from itertools import groupby
from pathlib import Path
from typing import Any

import griffe

from agentbus._support._validation import numeric_settings, setting_rule

from .markdown import cell, code, table, text
from .settings_classes import is_settings_class

ROOT = Path(__file__).parents[2]
UNITS = {"_s": "s", "_ms": "ms", "_us": "us", "bytes": "bytes", "per_s": "1/s"}
"""What a name ends with, and the unit that it says."""
MIB, KIB = 1 << 20, 1 << 10
LATE = re.compile(r"\bupward\.")
LIMITED = re.compile(r"^Annotated\[((?:int|float)(?: \| None)?), .*\]$")
BEHAVIORS = ("on", "rpc", "every", "cron", "on_final_failure", "on_start", "on_stop", "lifespan")
JOINED = frozenset({"Simulation", "Speaker"})
"""Classes that are shown with what they inherit."""
INTERNAL_TYPES = re.compile(r"\b(Bus|Port|Inbound)\b")
"""Only agentbus itself can pass an argument of these types, so the reference omits such arguments."""
STARS = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}
AS_FOR = re.compile(r"[Aa]s (?:for|in) (`[\w.]+`)\.")
"""The description of an argument that only refers to another function or class."""
SEE = re.compile(r"See `(\w+)\.(\w+)`\.")
"""The description of a method that only refers to another class."""
CONSTANT = re.compile(r"(?<![\w'\"])_?[A-Z][A-Z0-9_]*\b")
"""The name of a constant in the source of a default."""
Printed = dict[tuple[str, str], str]
"""Maps each member on a page, with its description, to the first class that has it."""


class Unclear(Exception):
    """A docstring that can't be read, or that says less than a reference has to."""


class _Complaints(logging.Handler):
    """What griffe could not read: it would be missing on the page."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())


@cache
def written(module: str) -> griffe.Module:
    """A module, as griffe reads it."""
    path = Path(str(import_module(module).__file__))
    package, _, name = module.rpartition(".")
    parent = written(package) if package else None  # Griffe needs the parent to resolve relative imports.
    return griffe.visit(name, path, path.read_text(), parent=parent, docstring_parser=griffe.Parser.google)


def found(module: str, name: str) -> tuple[griffe.Object, Any]:
    """What is called so in a module, as it is written and as it runs."""
    running = getattr(import_module(module), name)
    home, known = getattr(running, "__module__", None), getattr(running, "__qualname__", name)
    if not isinstance(home, str) or not home.startswith("agentbus"):  # an alias of a type, or a constant
        home, known = module, name
    thing = written(home)[known]
    while isinstance(thing, griffe.Alias):
        home, _, known = thing.target_path.rpartition(".")
        thing = written(home)[known]
    return thing, running


def sections(thing: griffe.Object) -> dict[str, Any]:
    """The sections of a docstring by kind; texts joined. Raises `Unclear` for what griffe can't read."""
    read: dict[str, Any] = {"text": ""}
    if thing.docstring is None:
        return read
    complaints, logger = _Complaints(), logging.getLogger("griffe")
    logger.addHandler(complaints)
    try:
        parsed = thing.docstring.parse(
            griffe.Parser.google, returns_named_value=False, warn_unknown_params=False, warn_missing_types=False
        )
    finally:
        logger.removeHandler(complaints)
    if complaints.texts:
        raise Unclear("; ".join(complaints.texts))
    for section in parsed:
        if section.kind is griffe.DocstringSectionKind.text:
            read["text"] += f"\n\n{section.value}"
        elif section.kind is griffe.DocstringSectionKind.admonition:
            read[str(section.title).lower()] = section.value.description
        else:
            read[section.kind.value] = section.value
    read["text"] = read["text"].strip()
    return read


def unit(name: str) -> str:
    """The unit that a name tells."""
    return next((said for ending, said in reversed(UNITS.items()) if name.endswith(ending)), "")


def shown(value: Any, name: str = "") -> str:
    """A default as a reader would write it."""
    if value is inspect.Parameter.empty or value is dataclasses.MISSING:
        return ""
    if type(value) is object:  # a mark for "not given"
        return ""
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, bool) or value is None or isinstance(value, str | bytes):
        return repr(value)
    if isinstance(value, int) and unit(name) == "bytes" and value >= MIB and value % MIB == 0:
        return f"{value // MIB} << 20"
    if isinstance(value, int) and unit(name) == "bytes" and value >= KIB and value % KIB == 0:
        return f"{value // KIB} << 10"
    if isinstance(value, int | float):
        return f"{int(value):{'_' if value >= 1e5 else ''}}" if float(value).is_integer() else f"{value:g}"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return f"{type(value).__name__}(...)"
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{shown(key)}: {shown(item)}" for key, item in value.items()) + "}"
    if isinstance(value, tuple | list | set | frozenset):
        each = [shown(item) for item in value]
        items = ", ".join(sorted(each) if isinstance(value, set | frozenset) else each)
        if len(each) > 2 and len(set(each)) == 1:
            items = f"{each[0]}, ..."
        brackets = {tuple: "()", list: "[]"}.get(type(value), "{}")
        comma = "," if type(value) is tuple and len(value) == 1 else ""
        return f"{brackets[0]}{items}{comma}{brackets[1]}"
    said = getattr(value, "__qualname__", type(value).__name__).rpartition(".")[2]
    if said == "<lambda>":  # its docstring says it
        return ""
    return f"{value.__module__}.{said}" if inspect.isbuiltin(value) else said


def parameters(running: Any) -> dict[str, inspect.Parameter]:
    """The arguments of a function or a constructor."""
    try:
        known = inspect.signature(running).parameters
    except TypeError, ValueError:
        return {}
    return {name: parameter for name, parameter in known.items() if name not in ("self", "cls")}


def factories(running: Any) -> dict[str, Any]:
    """The defaults of a dataclass that are made anew for each instance."""
    fields = dataclasses.fields(running) if dataclasses.is_dataclass(running) else ()
    return {field.name: field.default_factory() for field in fields if callable(field.default_factory)}


def allowed_values(running: Any) -> dict[str, str]:
    """Describe the values that each numeric field of a settings class accepts."""
    names = numeric_settings(running) if is_settings_class(running) else ()
    return {name: str(setting_rule(running, name)).removeprefix("a ") for name, _ in names}


def described(items: Any) -> dict[str, str]:
    """What a docstring says of each name; ``first, last: ...`` is said of both."""
    found: dict[str, str] = {}
    for item in items:
        names = f"{item.name} {item.annotation or ''}" if item.name.endswith(",") else item.name
        found |= {name.strip(" ()"): item.description for name in names.split(",")}
    return found


def arguments(running: Any, read: Mapping[str, Any]) -> str:
    """The table of arguments, or of a record's fields; empty when the docstring explains none."""
    is_record = dataclasses.is_dataclass(running) or hasattr(running, "_fields")
    explained = described(read.get("parameters") or (read.get("attributes", ()) if is_record else ()))
    known, made, allowed = parameters(running), factories(running), allowed_values(running)
    if known and "parameters" in read and (wrong := sorted(explained.keys() - known.keys())):
        raise Unclear(f"{running.__module__}.{running.__qualname__} has no argument {', '.join(wrong)}")
    known = {name: parameter for name, parameter in known.items() if not _is_internal(parameter)}
    rows: list[tuple[str, ...]] = []
    lines: list[str] = []
    untyped: dict[str, str] = {}
    elsewhere: dict[str, list[str]] = {}
    noun = "field" if is_record else "argument"
    for name, parameter in known.items():
        label, kind = STARS.get(parameter.kind, "") + name, _type(parameter.annotation) or "Any"
        default = made.get(name, parameter.default)
        value = "" if default is inspect.Parameter.empty else f" = {shown(default, name) or '...'}"
        declaration = code(f"{label}: {kind}{value}")
        meaning = " ".join(text(explained.get(name, "")).split())
        limits = f" ({allowed[name]})" if name in allowed else ""
        untyped[name] = code(label + value.replace(" = ", "=", 1))
        if same := AS_FOR.fullmatch(meaning):
            elsewhere.setdefault(f"As for {same[1]}", []).append(untyped[name] + limits)
        elif not meaning:
            elsewhere.setdefault(f"Other {noun}s", []).append(declaration + limits)
        else:
            meaning += f" Allowed: {allowed[name]}." if name in allowed else ""
            rows.append((code(label), code(kind), _default_cell(parameter, default), meaning))
            lines.append(f"{noun.capitalize()} {declaration}: {meaning}")
    if not any(explained.get(name) for name in known):
        return f"Fields: {', '.join(untyped.values())}." if is_record and known else ""
    blocks = [_argument_table(noun, rows)] if len(rows) > 1 else lines
    return "\n\n".join([*blocks, *(f"{heading}: {', '.join(items)}." for heading, items in elsewhere.items())])


def _argument_table(noun: str, rows: list[tuple[str, ...]]) -> str:
    """Return the table, with one row for neighbours that differ only in name, and without a column of "required"."""
    rows = [(", ".join(row[0] for row in same), *rest) for rest, same in groupby(rows, lambda row: row[1:])]
    if all(default == "required" for _, _, default, _ in rows):
        return table((f"required {noun}", "type", "meaning"), [(name, kind, said) for name, kind, _, said in rows])
    return table((noun, "type", "default", "meaning"), rows)


def _default_cell(parameter: inspect.Parameter, default: Any) -> str:
    """Return the default with its unit, or a word for an argument that has no default value to show."""
    if parameter.kind in STARS:
        return "none"
    if default is inspect.Parameter.empty:
        return "required"
    if not (value := shown(default, parameter.name)):
        return "a function" if callable(default) else "not set"
    is_number = isinstance(default, int | float) and not isinstance(default, bool)
    return f"{code(value)} {unit(parameter.name)}" if is_number else code(value)


def _is_internal(parameter: inspect.Parameter) -> bool:
    return parameter.name.startswith("_") or INTERNAL_TYPES.search(_type(parameter.annotation)) is not None


def _type(annotation: Any) -> str:
    """A type as it is written in the code, without `agentbus._upward` and the limits of a setting."""
    if annotation is inspect.Parameter.empty:
        return ""
    annotation = getattr(annotation, "__forward_arg__", annotation)  # of a named tuple
    source = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    return LATE.sub("", LIMITED.sub(r"\1", source))


def signature(name: str, thing: griffe.Function, running: Any, *, short: bool = False) -> str:
    """How it is called. `short`: without the arguments that go by name."""
    parts: list[str] = []
    for parameter in thing.parameters:
        if parameter.name in ("self", "cls") or parameter.name.startswith("_"):
            continue
        if parameter.kind is griffe.ParameterKind.keyword_only:
            if short:
                parts.append("...")
                break
            if not any(part.startswith("*") for part in parts):
                parts.append("*")
        star = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
        word = star.get(parameter.kind, "") + parameter.name
        if parameter.default is not None and not word.startswith("*"):
            default = str(parameter.default)
            if CONSTANT.search(default):
                default = shown(parameters(running)[parameter.name].default, parameter.name) or "..."
            word += f"={default}"
        parts.append(word)
    on_class = thing.parent is not None and thing.labels & {"classmethod", "staticmethod"}
    return f"{_keywords(thing)}{f'{thing.parent.name}.' if on_class else ''}{name}({', '.join(parts)})"


def _keywords(thing: griffe.Function) -> str:
    """Return the keywords that precede a call of the function."""
    marks = {str(mark.callable_path).rpartition(".")[2] for mark in thing.decorators}
    if "asynccontextmanager" in marks:
        return "async with "
    if "contextmanager" in marks:
        return "with "
    if str(thing.returns).startswith(("AsyncIterator", "AsyncGenerator")):
        return "async for item in "
    return "await " if "async" in thing.labels or str(thing.returns).startswith("Coroutine") else ""


def _takes_internals(member: griffe.Object) -> bool:
    return any(INTERNAL_TYPES.search(str(parameter.annotation)) for parameter in getattr(member, "parameters", ()))


def members(thing: griffe.Class, hidden: tuple[str, ...] = ()) -> Iterator[tuple[str, griffe.Object]]:
    """What a class offers: public, explained, and no behavior, which the bus calls."""
    for name, member in thing.members.items():
        if name.startswith("_") or name in hidden or isinstance(member, griffe.Alias) or member.docstring is None:
            continue
        marks = {str(mark.callable_path).rpartition(".")[2] for mark in getattr(member, "decorators", ())}
        if not marks & {*BEHAVIORS, "overload"} and not (member.is_function and _takes_internals(member)):
            yield name, member


def _names(errors: Any) -> str:
    return ", ".join(code(name.strip()) for name in str(errors).strip("()").split(","))


def raises(read: Mapping[str, Any]) -> str:
    """The errors, and when."""
    lines = [f"* {_names(item.annotation)}: {cell(text(item.description))}" for item in read.get("raises", ())]
    if len(lines) == 1:
        return "Raises" + lines[0].removeprefix("*")
    return "Raises:\n\n" + "\n".join(lines) if lines else ""


def whole(thing: griffe.Object, running: Any, head: str) -> Iterator[str]:
    """A function or method with all that is known of it, as blocks."""
    assert isinstance(thing, griffe.Function)
    read = sections(thing)
    if not read["text"]:
        raise Unclear(f"{thing.path} has no docstring")
    explained = arguments(running, read)
    yield head
    yield code(signature(thing.name, thing, running, short=bool(explained)))
    yield text(read["text"])
    yield explained
    if returned := read.get("returns"):
        yield "Returns: " + cell(text(" ".join(item.description for item in returned)))
    yield raises(read)


def brief(thing: griffe.Class, running: type, hidden: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    """A class's methods, a line each."""
    for name, member in members(thing, hidden):
        if isinstance(member, griffe.Function):
            read = sections(member)
            explained = described(read.get("parameters", ()))
            parts = [text(read["text"]), *(f"{code(argument)}: {text(said)}" for argument, said in explained.items())]
            if returned := read.get("returns"):
                parts.append("Returns: " + text(" ".join(item.description for item in returned)))
            parts += (f"Raises {_names(item.annotation)}: {text(item.description)}" for item in read.get("raises", ()))
            yield code(signature(name, member, getattr(running, name))), "<br>".join(filter(None, parts))


def of_class(
    thing: griffe.Class, running: type, level: str, printed: Printed, *, full: bool, hidden: tuple[str, ...] = ()
) -> Iterator[str]:
    """A class: what it is, its arguments and its members. `full`: each method with its arguments."""
    read = sections(thing)
    yield f"{level} `{thing.name}`"
    yield text(read["text"])
    if issubclass(running, enum.Enum):
        yield "Values: " + ", ".join(f"`{name}`" for name in running.__members__) + "."
        return
    yield arguments(running, read)
    yield raises(read)
    own = read.get("attributes", ()) if "parameters" in read or not dataclasses.is_dataclass(running) else ()
    rows = [(code(name), text(said)) for name, said in described(own).items() if not hasattr(running, "_fields")]
    for name, member in members(thing, hidden):
        if not isinstance(member, griffe.Function):
            kind = _type(str(member.annotation or ""))
            rows.append((code(f"{name}: {kind}" if kind else name), text(sections(member)["text"])))
    yield from _member_blocks(thing.name, rows if full else [*rows, *brief(thing, running, hidden)], printed)
    if full:
        for name, member in members(thing, hidden):
            if isinstance(member, griffe.Function):
                yield from whole(member, getattr(running, name), f"{level}# `{name}`")


def _member_blocks(owner: str, rows: list[tuple[str, str]], printed: Printed) -> Iterator[str]:
    """Yield the attributes and methods of a class. A member that another class explains refers to that class."""
    own: list[tuple[str, str]] = []
    elsewhere: dict[str, list[str]] = {}
    for label, meaning in rows:
        name = re.split(r"[(:]", label.strip("`"))[0].split()[-1]
        if (first := printed.setdefault((label, meaning), owner)) != owner:
            elsewhere.setdefault(f"[`{first}`](#{first.lower()})", []).append(code(name))
        elif (see := SEE.fullmatch(meaning)) and see[2] == name:
            elsewhere.setdefault(code(see[1]), []).append(label)
        else:
            own.append((label, meaning))
    own = [(", ".join(label for label, _ in same), meaning) for meaning, same in groupby(own, lambda row: row[1])]
    yield " ".join(": ".join(own[0]).split()) if len(own) == 1 else table(("member", "meaning"), own)
    yield from (f"As in {other}: {', '.join(labels)}." for other, labels in elsewhere.items())


def said_of(module: str, name: str) -> str:
    """What the docstring of a constant says, in one line."""
    docstring = found(module, name)[0].docstring
    return cell(text(docstring.value)) if docstring else ""


def joined(running: type) -> griffe.Class:
    """A class with the members of its bases, which other modules have."""
    whole = written(running.__module__)[running.__name__]
    for base in running.__mro__[1:]:
        if base.__module__.startswith("agentbus"):
            for name, member in written(base.__module__)[base.__name__].members.items():
                whole.members.setdefault(name, member)
    return whole


def of(
    module: str, name: str, level: str, printed: Printed, *, full: bool = False, hidden: tuple[str, ...] = ()
) -> Iterator[str]:
    """Whatever is called so in a module, as blocks of Markdown."""
    thing, running = found(module, name)
    if name in JOINED:
        thing = joined(running)
    if thing.is_function and _takes_internals(thing):
        return
    if isinstance(thing, griffe.Class) and isinstance(running, type):
        yield from of_class(thing, running, level, printed, full=full, hidden=hidden)
    elif isinstance(thing, griffe.Function):
        yield from whole(thing, running, f"{level} `{name}`")
    else:
        yield f"{level} `{name}`"
        yield text(thing.docstring.value) if thing.docstring else ""
