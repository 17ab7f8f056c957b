"""Messages that are declared in Python, in place of a ``.proto`` file. See docs/guides/messages.md.

* `Message`: the base class of a declaration
* `field`: a field's default, or its number
* `Time`: the type of a field that holds a moment

They are imported when they are first used: agents whose messages come from ``.proto`` files need none of them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._field_options import Time, field
    from ._message import Message
else:
    from .._moved import served

    _fields = served(__name__, "agentbus.declared._field_options", "Time", "field")
    _messages = served(__name__, "agentbus.declared._message", "Message")

    def __getattr__(name: str) -> object:
        return (_messages if name == "Message" else _fields)(name)


__all__ = ["Message", "Time", "field"]
