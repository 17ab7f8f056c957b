"""The interface between a durable worker and the parked turns that `agentbus._turns` implements."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from ...messaging._encoding._inbound_message import Inbound
from ...transports._interface import Job


class Parked(Exception):
    """Raised by a handler whose event is to wait in the log. This is not a failure.

    Attributes:
        park: Stores the wait, and returns the event to the log. If it raises `AgentBusError`, the event is unsettled.
    """

    def __init__(self, park: Callable[[], Awaitable[None]]) -> None:
        super().__init__("the turn was parked")
        self.park = park


class Parking(Protocol):
    """The parked events of one consumer, on all nodes."""

    def counts(self) -> tuple[int, int]:
        """Return the number of events that wait on purpose, and how many of them were delivered more than once."""
        ...

    def name_turn(self, message: Any, event_id: str) -> None:
        """Give a submitted request the id of its turn."""
        ...

    async def admit(self, job: Job, message: Any, reset_attempts: Callable[[], Awaitable[None]]) -> bool:
        """Return whether to handle a delivery. If not, the event is parked again. Raises the errors of the storage."""
        ...


class Intake(Protocol):
    """Decides when and where the fetched events of one consumer start."""

    def hold(self, inbound: Inbound) -> bool:
        """Take an event, which is later passed to `take_in` or `set_aside`. Return False if it is to start now."""
        ...

    def advance(self) -> None:
        """Start the next events, because a slot may have become free."""
        ...

    def counts(self) -> tuple[int, int]:
        """Return the number of events that any host has set aside, and how many were delivered more than once."""
        ...
