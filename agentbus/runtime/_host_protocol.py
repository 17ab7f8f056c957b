"""The former place of the node's interface for its agents."""

from __future__ import annotations

from ..agents._host_protocols import NodeView as Hosting

__all__ = ["Hosting"]
