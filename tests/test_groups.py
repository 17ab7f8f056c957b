"""Every package belongs to one group, and `make test` has tests of every package that needs no extra."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import agentbus
from tests.groups import (
    GROUPS,
    NEED_EXTRAS,
    SAMPLES,
    TESTS,
    WITHOUT_SAMPLES,
    files_at,
    folder_of,
    is_basic,
)

SLOW = re.compile(r"pytest\.mark\.(slow|extended)")
PACKAGES = sorted(path.parent.name for path in TESTS.parent.glob("agentbus/*/__init__.py"))
PACKAGE_FOLDERS = set(map(folder_of, PACKAGES))
FOLDERS = {path.parent.name for path in TESTS.glob("*/test_*.py")}


def quick_tests(place: Path) -> Iterator[str]:
    """Find the tests without the mark `slow`. Reading the source is much cheaper than collecting the tests."""
    for path in files_at(place):
        statements = ast.parse(path.read_text()).body
        if any(isinstance(each, ast.Assign) and SLOW.search(ast.unparse(each)) for each in statements):
            continue
        for each in statements:
            is_test = isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef) and each.name.startswith("test_")
            if is_test and not any(SLOW.fullmatch(ast.unparse(mark)) for mark in each.decorator_list):
                yield each.name


@pytest.mark.parametrize("folder", sorted(FOLDERS | PACKAGE_FOLDERS))
def test_the_quick_tier_has_tests_of_every_package(folder: str) -> None:
    assert any(quick_tests(TESTS / folder)), f"tests/{folder} needs a test without the mark `slow`."


def test_test_folders_are_named_after_packages() -> None:
    assert {"bench", "docs", "examples", "explorer", "integration", "released", "typing"} == FOLDERS - PACKAGE_FOLDERS


def test_every_package_is_in_exactly_one_group():
    grouped = sorted(package for packages in GROUPS.values() for package in packages)
    assert grouped == PACKAGES, "List each package of agentbus/ once in GROUPS of tests/groups.py."


@pytest.mark.parametrize("package", PACKAGES)
def test_the_basic_tests_cover_every_package_that_needs_no_extra(package):
    basic = filter(is_basic, files_at(TESTS / folder_of(package)))
    covered = any(any(quick_tests(file)) for file in basic)
    assert covered != (package in WITHOUT_SAMPLES), "Update SAMPLES or WITHOUT_SAMPLES in tests/groups.py."


def test_the_declared_files_exist():
    assert [name for name in (*NEED_EXTRAS, *SAMPLES) if not (TESTS / name).is_file()] == []


def test_the_docstring_of_agentbus_lists_the_public_packages_of_each_group():
    section = agentbus.__doc__.partition("four groups:\n\n")[2].partition("\n\n")[0]
    shown = {name.lower(): re.findall(r"\w+", text) for name, text in re.findall(r"\* (.+?): ([^*]+)", section)}
    assert shown == {name: [each for each in packages if each[0] != "_"] for name, packages in GROUPS.items()}


def test_the_architecture_page_lists_the_packages_of_each_group():
    page = (TESTS.parent / "docs/architecture.md").read_text("utf-8")
    section = page.partition("## The four groups")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (.+?) \|.*\| (`.+`) \|$", section, re.MULTILINE)
    assert {name: tuple(re.findall(r"\w+", text)) for name, text in rows} == GROUPS
