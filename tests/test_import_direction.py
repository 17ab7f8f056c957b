"""Tests may import the rest of the repository, but no other code imports the tests."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
# A text search is faster than parsing, and it also finds imports in programs that are stored in strings.
IMPORT_OF_TESTS = re.compile(
    r"""from tests(\.\w+)* import |import ([\w.]+, )*tests\b|import_module\(f?["']tests\b|"-m", f?"tests\b"""
)


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["agentbus", "bench", "docs", "examples", "harness"])
def test_imports_of_tests_occur_only_in_tests(folder):
    files = [path for path in (ROOT / folder).rglob("*.py") if ".venv" not in path.relative_to(ROOT).parts]
    assert files
    importers = [path.relative_to(ROOT).as_posix() for path in files if IMPORT_OF_TESTS.search(path.read_text("utf-8"))]
    assert importers == [], "These files import tests. Move the shared code to harness/."


@pytest.mark.parametrize(
    "source",
    [
        "from tests import wire",
        "import os, tests.wire",
        "def run():\n    from tests.cli.commands import agentbus",
        r'PROGRAM = "import os\nimport tests.wire"',
        'import_module("tests.wire")',
        '[sys.executable, "-m", "tests.chain.compile"]',
    ],
)
def test_imports_of_tests_are_found_in_each_form(source):
    assert IMPORT_OF_TESTS.search(source)
