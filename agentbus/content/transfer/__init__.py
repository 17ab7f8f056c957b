"""Transfer of content between nodes: finding holders, scheduling pieces, and congestion control.

A holder is a node that has the complete content. Blocks travel in pieces that fit into a message. `Exchange` is the
service of a node, `_downloader` runs each download with the state machine in `_machine`, and `_uploader` serves the
requests of other nodes.
"""

from ._downloader import Fetch as Fetch
from ._service import Exchange

__all__ = ["Exchange"]
