"""Warns when a message type that is named after its file is first used over NATS.

The full name of a type is part of its subjects and of its stored events. Without ``package=``, moving the class
changes that name. The default must stay because stored data depends on it, so the node warns instead.
"""

from __future__ import annotations

from ..declared._default_package import unreported
from ..observability._loggers import get_logger
from ..transports._interface import Transport


def warn_of_default_package(transport: Transport, type_name: str) -> None:
    """Log the warning, at most once for each type in a process."""
    if type_name not in unreported or transport.url.startswith("memory:"):
        return
    unreported.discard(type_name)
    package, _, name = type_name.rpartition(".")
    get_logger("agentbus").warning(
        f"The message type {type_name} is named after its file. Moving the class would leave its stored events "
        "unhandled, and another service with the same file name would share the type. "
        f'Write `class {name}(Message, package="{package}")` to keep the present name.'
    )
