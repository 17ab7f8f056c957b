"""Find the classes whose fields `check_settings` checks."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from typing import Any

import agentbus

PACKAGE = Path(agentbus.__file__).parent


def is_settings_class(kind: object) -> bool:
    """Return whether the ``__post_init__`` of a class calls `check_settings`."""
    check = getattr(kind, "__post_init__", None)
    return isinstance(kind, type) and check is not None and "check_settings" in check.__code__.co_names


def defined_classes(name: str) -> list[Any]:
    """Return the dataclasses of agentbus whose names match a regular expression."""
    found: list[Any] = []
    for file in sorted(PACKAGE.rglob("*.py")):
        for match in re.findall(rf"^@dataclass.*\nclass ({name})\b", file.read_text(), re.MULTILINE):
            module = ".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts)
            found.append(getattr(import_module(module), match))
    return found


def settings_classes() -> list[Any]:
    """Return all settings classes, without importing the modules that have none."""
    found: list[Any] = []
    for file in sorted(PACKAGE.rglob("*.py")):
        if "check_settings(self" in file.read_text():
            module = import_module(".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts))
            own = (kind for kind in vars(module).values() if getattr(kind, "__module__", "") == module.__name__)
            found += filter(is_settings_class, own)
    return found
