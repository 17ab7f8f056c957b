"""The conditions of a limit, which its declaration and its keeper share."""

from __future__ import annotations

from typing import NamedTuple


class LimitTerms(NamedTuple):
    """The arguments of `limit`. None sets no condition."""

    rate: float | None = None
    period_s: float = 1.0
    running: int | None = None
    tenant_rate: float | None = None
    tenant_running: int | None = None

    @property
    def has_slots(self) -> bool:
        """Whether a permit counts until its call has ended."""
        return self.running is not None or self.tenant_running is not None

    @property
    def has_tenants(self) -> bool:
        """Whether each tenant has conditions of its own."""
        return self.tenant_rate is not None or self.tenant_running is not None
