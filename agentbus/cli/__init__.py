"""The ``agentbus`` command.

Each command is a module or package in `commands`, with ``configure(parser)`` and ``execute(arguments)``, and has one
entry in `_main.COMMAND_GROUPS`. Only the chosen command is imported. The other modules of this package are shared by
several commands.

Data goes to standard output, and everything else to standard error.

A web page that connects to ``agentbus server --websocket`` needs a bundler, because browsers cannot load npm packages
by name. For example, run ``npm install @nats-io/nats-core vite`` and ``npx vite --port 3000``.
"""

from __future__ import annotations

from ._main import main as main

__all__ = []
