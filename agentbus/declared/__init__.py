"""Protobuf messages that are declared in Python instead of in a ``.proto`` file. See docs/guides/messages.md.

* `Message` is the base class of a declaration.
* `field` sets the default or the number of a field.
* `Time` is the type of a timestamp field.

These names are imported on first use, because agents whose messages come from ``.proto`` files do not need them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._message import Message
    from ._type_mapping import Time, field
else:
    from .._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__, {"agentbus.declared._type_mapping": ("Time", "field"), "agentbus.declared._message": ("Message",)}
    )

__all__ = ["Message", "Time", "field"]
