"""Makes the calls to fake services fail."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from .._support._error_attributes import is_marked
from ._fake_services import ServiceWait

_INJECTED = "__agentbus_injected__"


def service_error_type(kind: str, wait: ServiceWait) -> type[Exception]:
    """Return the error that a kind of fault raises. The callers of httpx expect the errors of that library."""
    if wait.httpx is not None:
        return wait.httpx.ReadTimeout if kind == "service_timeout" else wait.httpx.ReadError
    return TimeoutError if kind == "service_timeout" else ConnectionError


def is_injected(error: object) -> bool:
    """Return whether a service fault has raised an error."""
    return isinstance(error, BaseException) and is_marked(error, _INJECTED)


@dataclass(frozen=True, slots=True)
class ServiceFault:
    """A fault that began at the wait `first`, and that also affects later waits until the loop time `until_s`."""

    kind: str
    first: ServiceWait
    until_s: float

    def affects(self, wait: ServiceWait, now_s: float) -> bool:
        """Return whether a wait that begins now fails."""
        if wait is self.first:
            return True
        return now_s < self.until_s and (self.kind == "service_outage" or wait.place == self.first.place)


class FailingServices:
    """The service faults of one chaos block.

    Args:
        report: Receives a line of the fault report for each method that a fault affects after its first call.

    Attributes:
        last_failure_s: The loop time of the latest error, or 0.
    """

    def __init__(self, report: Callable[[str], None]) -> None:
        self.last_failure_s = 0.0
        self._report = report
        self._faults: list[ServiceFault] = []
        self._reported: set[tuple[ServiceFault, str]] = set()

    def start(self, kind: str, wait: ServiceWait, for_s: float) -> None:
        """Start a fault. Call `apply` with the same wait afterwards."""
        self._faults.append(ServiceFault(kind, wait, asyncio.get_running_loop().time() + for_s))

    def apply(self, wait: ServiceWait) -> None:
        """If a fault affects a wait that has just begun, let the wait end with an error."""
        loop = asyncio.get_running_loop()
        fault = next((each for each in reversed(self._faults) if each.affects(wait, loop.time())), None)
        if fault is None:
            return
        error_type = service_error_type(fault.kind, wait)
        if wait is not fault.first and (fault, wait.call) not in self._reported:
            self._reported.add((fault, wait.call))
            self._report(f"  a later call to {wait.call} raises {error_type.__name__} too, at {loop.time():.3f} s")
        # The error comes at the end of the sleep. Otherwise, a loop that retries at once would stop the virtual clock.
        variables = wait.sleep.f_locals
        timer = next(each for each in variables.values() if isinstance(each, asyncio.TimerHandle))
        timer.cancel()
        loop.call_at(timer.when(), self._fail, variables["future"], error_type(f"sim.chaos made {wait.call} fail"))

    def _fail(self, sleep: asyncio.Future[None], error: Exception) -> None:
        if not sleep.done():  # A timeout or a crash may have cancelled the call.
            self.last_failure_s = asyncio.get_running_loop().time()
            setattr(error, _INJECTED, True)
            sleep.set_exception(error)
