"""The nodes of this process. A forked one inherits them and can't use them: no event loop runs them there."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NoReturn
from weakref import WeakSet

from ..agents._requests import Speaker
from ..errors import Closed

if TYPE_CHECKING:
    from ._node import Node

nodes: WeakSet[Node] = WeakSet()
"""Those that have connected."""


def _forked() -> None:
    """Makes the parent's nodes refuse calls in a forked process, where they would wait for ever."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise Closed("this node belongs to the process that has started it: make and start one in each forked process")

    verbs = [name for name in dir(Speaker) if not name.startswith("_")]
    for node in nodes:
        vars(node).update(dict.fromkeys(verbs, refuse))
    nodes.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
