"""Exports of a package that are imported when they are first used."""

from __future__ import annotations

import sys
from importlib import import_module

TYPE_CHECKING = False  # ``agentbus --help`` does not wait for the import of `typing`.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from types import ModuleType


def import_lazily(module: str) -> ModuleType:
    """Import a module for a ``__getattr__``, where Python would mistake an `AttributeError` for a missing name."""
    try:
        return import_module(module)
    except AttributeError as error:
        raise ImportError(f"{module} could not be imported: {error}", name=module) from error


def lazy_exports(package: str, modules: Mapping[str, tuple[str, ...]]) -> Callable[[str], object]:
    """Make the ``__getattr__`` of a package. `modules` maps each module to its names."""
    homes = {name: module for module, names in modules.items() for name in names}

    def get(name: str) -> object:
        if name not in homes:
            if name.isidentifier() and not name.startswith("_"):  # It may be a submodule.
                try:
                    return import_lazily(f"{package}.{name}")
                except ModuleNotFoundError as error:
                    if error.name != f"{package}.{name}":
                        raise
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        value = getattr(import_lazily(homes[name]), name)
        setattr(sys.modules[package], name, value)
        return value

    return get
