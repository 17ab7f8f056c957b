"""Capabilities use only public names of the core, `_lowlevel` and the shared helpers.

import-linter compares modules. This contract is about names, because a private module also defines public names.
"""

import ast
from functools import cache
from importlib import import_module
from importlib.util import resolve_name
from pathlib import Path

import pytest

from agentbus import Context, _upward

PACKAGE = Path(__file__).parents[2] / "agentbus"
CORE = {
    "_readers",
    "_turns",
    "agents",
    "bidding",
    "declared",
    "entities",
    "messaging",
    "observability",
    "runtime",
    "security",
    "storage",
    "transports",
}
SHARED = {"_concurrency", "_lowlevel", "_support", "_text", "_web", "tables", "wire"}
TOOLS = {"_inspection", "cli", "demos", "load", "testing"}
CAPABILITIES = sorted({path.parent.name for path in PACKAGE.glob("*/__init__.py")} - CORE - SHARED - TOOLS)
OF_CONTEXT = {name for name in dir(Context) if name.startswith("_") and not name.startswith("__")}


@cache
def modules(package):
    return {path: ast.parse(path.read_text()) for path in (PACKAGE / package).rglob("*.py")}


def is_public(module, name):
    lines = (PACKAGE.parent / "tests" / "public_names.txt").read_text().split()
    homes = [line.removesuffix(f".{name}") for line in lines if line.endswith(f".{name}")]
    homes = [home for home in homes if home.partition(".")[2].partition(".")[0] not in CAPABILITIES]
    return any(getattr(import_module(home), name) is getattr(import_module(module), name) for home in homes)


def imported_module(path, node):
    package = ".".join(path.relative_to(PACKAGE.parent).parts[:-1])
    return resolve_name("." * node.level + (node.module or ""), package)


def private_imports(path, tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names if is_core(each.name) and "._" in each.name)
        elif isinstance(node, ast.ImportFrom):
            module = imported_module(path, node)
            if is_core(module):
                yield from (f"{module}.{each.name}" for each in node.names if not is_public(module, each.name))


def is_core(module):
    return module.startswith("agentbus.") and module.split(".")[1] in CORE


def members(packages):
    """Return the names of the methods and attributes that the packages define."""
    nodes = [node for package in packages for tree in modules(package).values() for node in ast.walk(tree)]
    functions = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    stored = {node.attr for node in nodes if is_own(node) and isinstance(node.ctx, ast.Store)}
    return functions | stored


def is_own(node):
    return isinstance(node, ast.Attribute) and ast.unparse(node.value) in ("self", "cls", "super()")


def private_accesses(tree, forbidden):
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and not is_own(node):
            on_context = node.attr in OF_CONTEXT and ast.unparse(node.value).endswith(("ctx", "speaker", "node"))
            if on_context or node.attr in forbidden:
                yield ast.unparse(node)


@cache
def only_in_core():
    names = members(CORE) - members(CAPABILITIES) - {"_replace"}  # Every named tuple has `_replace`.
    return {name for name in names if name.startswith("_") and not name.startswith("__")} | {"_port"}


@pytest.mark.parametrize("capability", CAPABILITIES)
def test_a_capability_imports_no_private_name_of_the_core(capability):
    assert {name for path, tree in modules(capability).items() for name in private_imports(path, tree)} == set()


@pytest.mark.slow
@pytest.mark.parametrize("capability", CAPABILITIES)
def test_a_capability_uses_no_private_member_of_the_core(capability):
    assert {use for tree in modules(capability).values() for use in private_accesses(tree, only_in_core())} == set()


def lowlevel_exports():
    for path, tree in modules("_lowlevel").items():
        module = f"agentbus._lowlevel.{path.stem}".removesuffix(".__init__")
        for node in tree.body:
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
                yield from (f"{module}.{name}" for name in ast.literal_eval(node.value))


def imported_names(package):
    for path, tree in modules(package).items():
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom):
                yield from (f"{imported_module(path, node)}.{each.name}" for each in node.names)


@pytest.mark.slow
def test_lowlevel_exports_only_names_that_are_used_outside_the_core():
    exported = set(lowlevel_exports())
    assert "agentbus._lowlevel.node_local" in exported
    assert exported - {name for package in (*CAPABILITIES, *TOOLS) for name in imported_names(package)} == set()


@pytest.mark.slow
def test_the_checks_find_violations():
    tree = ast.parse("from ..messaging._bus import Bus\nfrom ..agents._agent import Agent\nctx._inbound, x._port()")
    assert list(private_imports(PACKAGE / "votes" / "_new.py", tree)) == ["agentbus.messaging._bus.Bus"]
    assert set(private_accesses(tree, only_in_core())) == {"ctx._inbound", "x._port"}


def test_core_reaches_no_tool_through_upward():
    assert not {part for module in _upward._EXPORTS for part in module.split(".")[1:2]} & TOOLS
