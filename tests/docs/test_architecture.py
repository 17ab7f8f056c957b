"""docs/architecture.md draws the enforced layers, and the modules that it and the packages' docstrings name exist."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "architecture.md").read_text()
SOURCE = ROOT / "agentbus"
PRIVATE_MODULE = re.compile(r"(?<!`)`((?:\w+/)*_[a-z]\w*)/?`(?!`)")
"""A path to a private module or package. Other private names in a package's docstring need double backticks."""


def exists(path: Path) -> bool:
    return path.with_suffix(".py").is_file() or (path / "__init__.py").is_file()


def test_the_page_names_each_package() -> None:
    packages = {path.parent.name for path in SOURCE.glob("*/__init__.py")}
    assert packages - set(re.findall(r"`(\w+)/?`", PAGE)) == set()


def test_the_layers_are_those_of_the_contract() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = next(contract["layers"] for contract in contracts if contract["type"] == "layers")
    public = [set(re.findall(r"\w+", layer)) for layer in layers[1:]]  # the first has the short paths
    drawn = PAGE.partition("1. Imports go downwards only.")[2].split("```")[1]
    assert [set(line.split()) for line in drawn.strip().splitlines()] == list(filter(None, public))


def test_each_module_that_the_page_names_exists() -> None:
    named = PRIVATE_MODULE.findall(PAGE)
    assert len(named) > 20
    assert [name for name in named if not exists(SOURCE / name)] == []


def test_each_module_that_the_docstring_of_a_package_names_exists() -> None:
    """A path starts at that package, or at `agentbus/`."""
    named = [
        (path.parent, name)
        for path in SOURCE.rglob("__init__.py")
        for name in PRIVATE_MODULE.findall(ast.get_docstring(ast.parse(path.read_text("utf-8"))) or "")
    ]
    assert len(named) > 400
    assert [(package, name) for package, name in named if not (exists(package / name) or exists(SOURCE / name))] == []
