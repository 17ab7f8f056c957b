"""Protobuf messages that are declared in Python instead of in a ``.proto`` file. See docs/guides/messages.md.

* `Message` is the base class of a declaration.
* `field` sets the default or the number of a field.
* `Time` is the type of a timestamp field.
"""

from ._message import Message
from ._type_mapping import Time, field

__all__ = ["Message", "Time", "field"]
