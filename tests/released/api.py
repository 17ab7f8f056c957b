"""Describe the public API of a source tree, and compare a stored description with the present code.

To store the description of a release, run this file in a checkout of that release::

    PYTHONPATH=. python PATH/TO/api.py > PATH/TO/api-COMMIT.jsonl

A name counts as released if it is in ``__all__`` of a module without a leading underscore in its path, if it is in
`agentbus.load` or in ``names.txt``, if a page or an example imports it, or if the reference lists it.
Each line is ``[module, name, parameters]``. The name is ``Class.member`` for a member, and ``*Name`` for an entry of
``__all__``. Each parameter is ``[name, kind, default]``. The parameters are null for anything that is not called.
"""

import ast
import dataclasses
import dis
import enum
import functools
import importlib
import inspect
import json
import os
import pkgutil
import re
import sys
from pathlib import Path

REQUIRED = "required"
_IMPORT = re.compile(r"^ *from (agentbus[\w.]*) import (\([^)]*\)|.*)", re.MULTILINE)
_REFERENCE = re.compile(r'"(agentbus[\w.]*):?(\w*)"')
_SPECIAL = ("__aenter__", "__aiter__", "__await__", "__call__", "__enter__", "__getitem__", "__iter__", "__len__")
_KINDS = {
    inspect.Parameter.POSITIONAL_ONLY: "/",
    inspect.Parameter.POSITIONAL_OR_KEYWORD: "",
    inspect.Parameter.KEYWORD_ONLY: "=",
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}


def parameters(value):
    if not callable(value) or isinstance(value, enum.EnumMeta):
        return None
    try:
        found = inspect.signature(value).parameters.values()
    except ValueError:  # Built-in types have no signature.
        return None
    return [[each.name, _KINDS[each.kind], _shown_default(each.default)] for each in found if each.name != "self"]


def _shown_default(value):
    if value is inspect.Parameter.empty:
        return REQUIRED
    if isinstance(value, frozenset | tuple):  # A list of rules may gain rules for new types of messages.
        shown = dict.fromkeys(_shown_default(each) for each in value)
        return f"({', '.join(sorted(shown) if isinstance(value, frozenset) else shown)})"
    if value is os.environ:
        return "os.environ"
    if dataclasses.is_dataclass(value):  # Its own defaults are compared with its class, which may gain fields.
        return type(value).__name__
    if isinstance(value, int | float) and not isinstance(value, bool | enum.Enum):
        return repr(float(value))
    return re.sub(r" at 0x[0-9a-f]+", "", getattr(value, "__name__", None) or repr(value))


@functools.cache
def members(kind):
    """The names of the public methods and attributes that agentbus has given a class."""
    own = [base for base in kind.__mro__ if base.__module__.startswith("agentbus")]
    names = {name for base in own for name in (*vars(base), *vars(base).get("__annotations__", ()))}
    for base in own:
        if hasattr(start := vars(base).get("__init__"), "__code__"):
            names |= {each.argval for each in dis.get_instructions(start) if each.opname == "STORE_ATTR"}
    return sorted(name for name in names if not name.startswith("_") or name in _SPECIAL)


def _modules():
    package = importlib.import_module("agentbus")
    yield package
    for found in pkgutil.walk_packages(package.__path__, "agentbus."):
        if not re.search(r"\._|\.cli\.project|_program$", found.name):
            yield importlib.import_module(found.name)


def _shown(root):
    for path in (root / "README.md", *(root / "docs").rglob("*.md"), *(root / "examples").rglob("*.py")):
        for module, names in _IMPORT.findall(path.read_text()):
            for alias in ast.parse(f"from {module} import {names}").body[0].names:
                yield module, alias.name
    for path in (*root.glob("tests/reference/pages.py"), *root.glob("docs/_reference/pages.py")):
        for module, name in _REFERENCE.findall(path.read_text()):
            yield from ((module, each) for each in ([name] if name else _defined(module)))
    for path in root.glob("agentbus/load/[a-z]*.py"):
        yield from ((f"agentbus.load.{path.stem}", name) for name in _defined(f"agentbus.load.{path.stem}"))
    for path in root.glob("tests/released/names.txt"):
        for module, _, names in (line.partition(":") for line in path.read_text().splitlines()):
            yield from ((module, name) for name in names.split() if module.startswith("agentbus"))


def _defined(module):
    found = vars(importlib.import_module(module)).items()
    return [name for name, value in found if getattr(value, "__module__", "") == module and name[0] != "_"]


def describe(root):
    exported = {(module.__name__, name) for module in _modules() for name in vars(module).get("__all__", ())}
    described = set()
    for module, name in sorted(exported | set(_shown(root))):
        value = _lookup(module, name)
        if (module, name) in exported:
            yield module, f"*{name}", None
        if id(value) in described or not getattr(value, "__module__", "").startswith("agentbus"):
            if (module, name) not in exported:
                yield module, name, None
            continue
        described.add(id(value))
        yield module, name, parameters(value)
        for member in members(value) if inspect.isclass(value) else ():
            yield module, f"{name}.{member}", parameters(getattr(value, member, None))


def _imported(module, name):
    namespace = {}
    exec(f"from {module} import {name}", namespace)
    return namespace


def _lookup(module, name):
    return _imported(module, name)[name]


def differences(module, name, released):
    """The ways in which the present code breaks one line of a stored description."""
    owner, _, member = name.removeprefix("*").partition(".")
    try:
        value = _lookup(module, owner)
    except ImportError:
        return ["is missing"]
    if name.startswith("*"):
        return [] if owner in _imported(module, "*") else ["is not exported"]
    if member and member not in members(value) and not hasattr(value, member):
        return ["is missing"]
    if released is None:
        return []
    present = parameters(getattr(value, member) if member else value)
    return ["cannot be called"] if present is None else list(_changed(released, present))


def _changed(released, present):
    now = {name: (place, kind, default) for place, (name, kind, default) in enumerate(present)}
    kinds = {kind for _, kind, _ in present}
    for place, (name, kind, default) in enumerate(released):
        if kind in ("*", "**"):
            if kind not in kinds:
                yield f"takes no {kind}{name}"
        elif name not in now:
            if not (kind == "/" and place < len(present)) and not (kind == "=" and "**" in kinds):
                yield f"has no parameter {name}"
        elif kind != "=" and (now[name][0] != place or now[name][1] not in (kind, "")):
            yield f"takes {name} in another position"
        elif default not in (REQUIRED, now[name][2]):
            yield f"{name}: default {default} became {now[name][2]}"
    known = {name for name, _, _ in released}
    for name, kind, default in present:
        if name not in known and default == REQUIRED and kind in ("", "="):
            yield f"requires {name}"


if __name__ == "__main__":
    sys.stdout.writelines(json.dumps(line, separators=(",", ":")) + "\n" for line in describe(Path.cwd()))
