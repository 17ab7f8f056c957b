"""Type hints can be read at run time, as validators and containers for dependency injection do."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any, get_type_hints

import agentbus
from agentbus.bidding._award_rules import AwardRule

ROOT = Path(agentbus.__file__).parents[1]


def shown_modules() -> set[str]:
    """The modules that the documentation imports."""
    pages = (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"))
    return {
        name
        for page in pages
        for name in re.findall(r"^ *(?:from|import) (agentbus[\w.]*)", page.read_text(), re.MULTILINE)
        if "_pb2" not in name
    }


def offered(module: str) -> Iterator[tuple[str, Any]]:
    """The functions and classes of agentbus that programs can import from a module."""
    there = import_module(module)
    for name in getattr(there, "__all__", vars(there)):
        thing = getattr(there, name)
        home = str(getattr(thing, "__module__", ""))
        if callable(thing) and name[0] != "_" and home.startswith("agentbus"):
            yield f"{module}.{name}", thing


def parts(name: str, thing: Any) -> Iterator[tuple[str, Any]]:
    """The thing itself, and the public methods and properties of a class, inherited ones included."""
    yield name, thing
    for base in thing.__mro__ if inspect.isclass(thing) else ():
        for method, value in vars(base).items() if base.__module__.startswith("agentbus") else ():
            function = getattr(value, "fget", None) or getattr(value, "__func__", value)
            overridden = inspect.getattr_static(thing, method) is not value
            if inspect.isfunction(function) and not overridden and (method[0] != "_" or method.endswith("__")):
                yield f"{name}.{method}", function


def test_the_hints_of_all_that_the_documentation_shows_can_be_read() -> None:
    modules = shown_modules()
    assert {"agentbus", "agentbus.membership", "agentbus.transports.server_guardian"} <= modules
    unreadable: dict[str, str] = {}
    seen: set[int] = set()
    for module in sorted(modules):
        for offer in offered(module):
            for name, thing in parts(*offer):
                if id(thing) in seen:
                    continue
                seen.add(id(thing))
                try:
                    get_type_hints(thing)
                except Exception as error:
                    unreadable[name] = repr(error)
    assert unreadable == {}
    assert len(seen) > 1000


def test_a_hint_is_the_type_itself() -> None:
    assert get_type_hints(agentbus.Context.delegate)["award"] == AwardRule | None
