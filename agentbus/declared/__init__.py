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
    from .._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__, {"agentbus.declared._field_options": ("Time", "field"), "agentbus.declared._message": ("Message",)}
    )

__all__ = ["Message", "Time", "field"]
