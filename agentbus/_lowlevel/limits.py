"""Permits for a capability's own calls. Only a program that has declared a limit imports this module."""

from __future__ import annotations

from .._turns._limits._declaration import FleetLimit
from .._turns._limits._permits import Permit
from .._turns._step_scope import current_scope
from ..agents._handler_context import Context, host_of

__all__ = ["FleetLimit", "permit_for"]


def permit_for(ctx: Context, limit: FleetLimit) -> Permit:
    """Return a permit for a call within a step of agentbus itself. Raises `DefinitionError`."""
    scope = current_scope()
    return host_of(ctx).open_limits().permit(ctx, limit, may_park=scope is None or not scope.is_within_step)
