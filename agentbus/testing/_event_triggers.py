"""Runs a scenario's actions right after chosen events of a simulation.

The broker reports an event in the middle of its work, where a crash would corrupt its state. An action therefore waits
until the broker is about to deliver its next message, or at most until the next loop iteration.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from ..errors import ConfigurationError
from ._simulated_process import outside_processes
from ._simulation_event_log import Event, matches

KINDS = ("send", "deliver", "drop", "store", "job", "follow", "settle", "connect", "close", "up", "down", "note")


@dataclass(frozen=True, slots=True, eq=False)
class Trigger:
    """The arguments of `Simulation.at_event`. Raises `ConfigurationError`."""

    kind: str
    source: str
    target: str
    subject: str
    action: Callable[[], object]

    def __post_init__(self) -> None:
        if self.kind not in KINDS:
            raise ConfigurationError(f"at_event cannot wait for {self.kind!r}. Choose one of {', '.join(KINDS)}.")
        if not callable(self.action) or inspect.iscoroutinefunction(self.action):
            raise _not_a_plain_function()


class EventTriggers:
    """The triggers of one simulation. Each fires once."""

    def __init__(self) -> None:
        self._armed: dict[Trigger, None] = {}
        self._due: deque[Trigger] = deque()

    def arm(self, trigger: Trigger) -> Callable[[], None]:
        """Add a trigger, and return a function that removes it."""
        self._armed[trigger] = None
        return lambda: self._armed.pop(trigger, None)

    def clear(self) -> None:
        """Remove all triggers."""
        self._armed.clear()
        self._due.clear()

    def observe(self, event: Event) -> None:
        """Schedule the actions of the triggers that match an event."""
        if not self._armed:
            return
        for trigger in tuple(self._armed):
            if matches(event, trigger.kind, trigger.source, trigger.target, trigger.subject):
                del self._armed[trigger]
                self._due.append(trigger)
                asyncio.get_running_loop().call_soon(self.run_due, context=outside_processes())

    def run_due(self) -> None:
        """Run the scheduled actions. An exception fails the run, but does not interrupt the broker."""
        while self._due:
            try:
                if inspect.iscoroutine(result := self._due.popleft().action()):
                    result.close()
                    raise _not_a_plain_function()
            except Exception as error:
                failure = {"message": "the action of at_event failed", "exception": error}
                asyncio.get_running_loop().call_exception_handler(failure)


def _not_a_plain_function() -> ConfigurationError:
    return ConfigurationError(
        "the action of at_event must be a function that needs no await. Write, for example, `lambda: sim.crash(name)`."
    )
