"""Names that are imported on first use: the exports of `agentbus`, and upward calls from the core."""

from __future__ import annotations

import ast
import importlib
import subprocess
import sys
from pathlib import Path

import pytest

import agentbus
from agentbus import _upward

SOURCE = Path(agentbus.__file__)


def imported_for_checkers(source: Path = SOURCE) -> dict[str, str]:
    """Name to module, as type checkers see it."""
    for node in ast.parse(source.read_text()).body:
        if isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING":
            imports = [line for line in node.body if isinstance(line, ast.ImportFrom)]
            return {alias.name: "." * line.level + (line.module or "") for line in imports for alias in line.names}
    raise AssertionError("no imports for type checkers")


def test_all_is_what_there_is_and_what_checkers_see() -> None:
    told = imported_for_checkers()
    assert sorted(told) == sorted(agentbus.__all__)
    assert set(agentbus.__all__) <= set(dir(agentbus))
    for name, module in told.items():
        assert getattr(agentbus, name) is getattr(importlib.import_module(module, "agentbus"), name)


def test_an_upward_name_is_the_one_that_checkers_see() -> None:
    told = imported_for_checkers(Path(_upward.__file__))
    assert sorted(told) == sorted(name for names in _upward._EXPORTS.values() for name in names)
    for name, module in told.items():
        assert getattr(_upward, name) is getattr(importlib.import_module(module, "agentbus"), name)
    with pytest.raises(AttributeError, match="no attribute 'Thermostat'"):
        getattr(_upward, "Thermostat")  # noqa: B009 - checkers know that it is not there


@pytest.mark.slow
def test_hints_can_be_read_without_the_extras_that_they_name() -> None:
    code = "import sys; sys.modules['pydantic'] = None; import agentbus, typing; hints = typing.get_type_hints"
    assert python(f"{code}; print(hints(agentbus.Context.tools)['return'])") == "collections.abc.Sequence[typing.Any]\n"


def test_a_star_gives_all_of_it() -> None:
    given: dict[str, object] = {}
    exec("from agentbus import *", given)
    assert set(agentbus.__all__) == set(given) - {"__builtins__"}


def python(code: str, *options: str) -> str:
    """What a fresh Python prints."""
    done = subprocess.run(
        [sys.executable, *options, "-c", code], cwd=SOURCE.parents[1], capture_output=True, text=True, check=True
    )
    return done.stdout


@pytest.mark.slow
def test_rooms_are_there_without_being_imported() -> None:
    assert (
        python("import agentbus; print(agentbus.errors.Busy.__name__, agentbus.middleware.retry.__name__)")
        == "Busy retry\n"
    )


def test_what_is_not_there_is_named() -> None:
    with pytest.raises(AttributeError, match="module 'agentbus' has no attribute 'Thermostat'"):
        getattr(agentbus, "Thermostat")  # noqa: B009 - checkers know that it is not there
    with pytest.raises(ImportError, match="cannot import name 'Thermostat' from 'agentbus'"):
        exec("from agentbus import Thermostat")


@pytest.mark.slow
def test_an_upward_call_reports_its_missing_extra() -> None:
    code = """
import sys
sys.modules["pydantic"] = None
from agentbus import Context, errors
try:
    Context.tools(None)
except errors.ConfigurationError as error:
    print(error)
"""
    assert "agentbus-network[models]" in python(code)
