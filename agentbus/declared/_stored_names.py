"""Refuses to store a message under a name that would change if its class moved to another file."""

from __future__ import annotations

from ..errors import DefinitionError

without_package: set[object] = set()
"""The declared classes that have the default package."""


def require_package(kind: type) -> None:
    """Raise `DefinitionError` if the class of a durable event or a reminder is named after its file."""
    if kind in without_package:
        package = vars(kind)["DESCRIPTOR"].file.package
        raise DefinitionError(
            f"{kind.__name__} is stored durably but has no package, so moving the class to another file would leave "
            f'its stored messages unhandled. Write `class {kind.__name__}(Message, package="{package}")`, which keeps '
            "the messages that are already stored readable."
        )
