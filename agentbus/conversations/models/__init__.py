"""Models that answer: those of any OpenAI-compatible server, functions, and recorded conversations.

`declaration` has `Model` and chooses between `openai`, `calling` and `replaying`; `recording` writes what any of them
answers. `scripted_server` is a server for tests and demos.
"""

from __future__ import annotations

from ._declaration import Model

__all__ = ["Model"]
