"""The modules of entities form no import cycle, and leave the state of lanes and partitions to its owner."""

import ast
import re
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from agentbus import entities

MUTATORS = {"add", "append", "clear", "discard", "extend", "insert", "pop", "popleft", "remove", "update"}


@cache
def modules():
    paths = Path(entities.__file__).parent.glob("*.py")
    return {path.stem: list(ast.walk(ast.parse(path.read_text("utf-8")))) for path in paths}


def siblings_imported_by(nodes):
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.level == 1:
            yield from [node.module] if node.module else [each.name for each in node.names]


def changed_by(nodes):
    for node in nodes:
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            yield ast.unparse(node.value if isinstance(node, ast.Subscript) else node)
        elif isinstance(node, ast.Attribute) and node.attr in MUTATORS:
            yield ast.unparse(node.value)


def modules_that_change(pattern):
    return {name for name, nodes in modules().items() if any(re.search(pattern, each) for each in changed_by(nodes))}


def test_imports_have_no_cycle_even_for_type_checkers():
    graph = {name: set(siblings_imported_by(nodes)) for name, nodes in modules().items()}
    order = list(TopologicalSorter(graph).static_order())  # A `CycleError` names the modules.
    assert order.index("_machine") < order.index("_service")


@pytest.mark.slow
def test_mutable_state_is_changed_only_by_its_owner():
    assert modules_that_change(r"\b(lane|partition)\.\w+$") == {"_machine"}
    assert modules_that_change(r"\.history\.\w+$") == set()
    assert modules_that_change(r"\.fence\.\w+$") == {"_commits"}
