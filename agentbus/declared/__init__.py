"""Protobuf messages that are declared in Python instead of in a ``.proto`` file. See docs/guides/messages.md.

* `Message` is the base class of a declaration.
* `field` sets the default or the number of a field.
* `Time` is the type of a timestamp field.

Start reading at `_message_base_class`. `_comparison` and `_sender_conflicts` compare two declarations.
"""

from ._annotation_to_protobuf import Time, field
from ._message_base_class import Message

__all__ = ["Message", "Time", "field"]
