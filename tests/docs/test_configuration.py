"""docs/configuration.md tells the defaults that config classes have, and knows each of these classes."""

from __future__ import annotations

import ast
import dataclasses
import re
from importlib import import_module
from pathlib import Path

import pytest

from docs._reference.pages import PAGES

PAGE = (Path(__file__).parents[2] / "docs" / "configuration.md").read_text()
TOLD = dict(re.findall(r"`(\w+)\(([^`]*=[^`]*)\)`:? ?", PAGE.partition("| config | presets |")[2].partition("\n\n")[0]))
CONFIGS = {
    name: getattr(import_module(module), name)
    for page in PAGES.values()
    for _, (module, name) in page.listed()
    if name.endswith("Config") or name in ("Limits", "StreamLimits")
}


def test_each_config_class_is_told_of() -> None:
    """But for the one that has only others in it."""
    assert set(TOLD) == set(CONFIGS) - {"DetectionConfig"}


@pytest.mark.parametrize("name", TOLD)
def test_the_defaults_are_those_of_the_class(name: str) -> None:
    call = ast.parse(f"{name}({TOLD[name]})", mode="eval").body
    assert isinstance(call, ast.Call)
    usual = {field.name: field.default for field in dataclasses.fields(CONFIGS[name])}
    for word in call.keywords:
        assert word.arg is not None
        assert usual[word.arg] == eval(ast.unparse(word.value), {"__builtins__": {}})
