"""The demos are part of agentbus now: ``examples.shuttle`` is `agentbus.demos.shuttle`.

A module is the same object under both paths, and ``python -m`` runs it under both.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType

from agentbus._moved import Finder, program

DEMOS = ("shuttle", "selfhealing", "secured")


class Demos(Finder):
    """Finds the demos by their former paths."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """See `importlib.abc.MetaPathFinder`."""
        found = _present(name)
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        return ModuleSpec(name, Demos, origin=found.name, is_package=is_package)  # pyright: ignore[reportArgumentType]

    @staticmethod
    def get_code(name: str) -> CodeType:
        """The program that ``python -m`` runs."""
        return program(name.replace("examples.", "agentbus.demos.", 1))


def _present(name: str) -> ModuleSpec | None:
    top, _, rest = name.partition(".")
    return find_spec(f"agentbus.demos.{rest}") if top == "examples" and rest.partition(".")[0] in DEMOS else None


def install() -> None:
    """Lets Python ask this finder first: the next one would load each module a second time, from the demo's folder."""
    if Demos not in sys.meta_path:
        sys.meta_path.insert(0, Demos)  # pyright: ignore[reportArgumentType]
