"""The ``agentbus`` command.

Each command is a module or package in `commands`, with ``configure(parser)`` and ``execute(arguments)``, and has one
entry in `_main.COMMAND_GROUPS`. Only the chosen command is imported. The other modules of this package are shared by
several commands.

Data goes to standard output, and everything else to standard error.
"""

from __future__ import annotations

from ._main import main

__all__ = ["main"]
