"""The waiting turns of a method with priorities, tenants or a limit. Other programs never import this package."""

from ._service import TurnBacklog

__all__ = ["TurnBacklog"]
