"""docs/architecture.md names every package, and draws the layers that pyproject.toml enforces."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "architecture.md").read_text()


def test_each_package_has_its_row() -> None:
    packages = {path.parent.name for path in (ROOT / "agentbus").glob("*/__init__.py")}
    assert {name for name in packages if f"`{name}/" not in PAGE} == set()


def test_the_layers_are_those_of_the_contract() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = next(contract["layers"] for contract in contracts if contract["type"] == "layers")
    public = [set(re.findall(r"\w+", layer)) for layer in layers[1:]]  # the first has the short paths
    drawn = PAGE.partition("1. Imports go downwards only:")[2].split("```")[1]
    assert [set(line.split()) for line in drawn.strip().splitlines()] == list(filter(None, public))


def test_each_module_that_the_page_names_exists() -> None:
    named = re.findall(r"`((?:[a-z]+/)+_\w+)`", PAGE)
    assert len(named) > 20
    assert [path for path in named if not (ROOT / "agentbus" / f"{path}.py").exists()] == []
