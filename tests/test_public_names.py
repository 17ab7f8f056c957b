"""A name is public if it is in ``__all__`` of a documented module. All other modules are private."""

import ast
from collections import Counter

import pytest

from .public_names import PACKAGE, STORED, listing, public_modules


def test_each_module_without_an_underscore_lists_its_public_names():
    assert [module.__name__ for module in public_modules() if "__all__" not in vars(module)] == []


def test_each_public_name_exists():
    missing = [(module, name) for module in public_modules() for name in module.__all__ if not hasattr(module, name)]
    assert missing == []


def test_the_public_names_are_the_stored_ones():
    assert listing() == STORED.read_text(), "If the change is intended, run `make reference`."


@pytest.mark.slow
def test_no_two_private_classes_share_a_name():
    public = {line.rpartition(".")[2] for line in STORED.read_text().split()}
    files = [file for file in PACKAGE.rglob("*.py") if file.name != "_model.py" and "project" not in file.parts]
    trees = (ast.parse(file.read_text()) for file in files)
    names = Counter(node.name for tree in trees for node in tree.body if isinstance(node, ast.ClassDef))
    assert {name for name, count in names.items() if count > 1} - public == set()
