"""The nine faults. Host 1 is always the victim, and its server leads every stream when a fault begins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from signal import SIGKILL, SIGSTOP, Signals

from .network import Direction


@dataclass(frozen=True, slots=True)
class Fault:
    """Dropped packets, or a signal to one process.

    Attributes:
        duration_s: Long enough for leases and locks to expire, and longer than the limit of the fault's figure.
        percent: The share of the packets that is dropped.
        signal: The place of a process, and the signal that the process receives.
    """

    description: str
    duration_s: float
    drops: tuple[Direction, ...] = ()
    percent: int = 100
    signal: tuple[str, Signals] | None = None


def _between(first: Sequence[str], second: Sequence[str]) -> tuple[Direction, ...]:
    return tuple(direction for one in first for other in second for direction in ((one, other), (other, one)))


_AROUND_HOST_1 = _between(["s1", "a1"], ["s2", "s3", "a2", "a3"])

FAULTS = {
    "minority": Fault("host 1 is cut off from the other hosts", 35, _AROUND_HOST_1),
    "server-alone": Fault("server 1 is cut off from the other servers", 35, _between(["s1"], ["s2", "s3"])),
    "one-way": Fault("server 1 receives nothing from the other servers", 30, (("s2", "s1"), ("s3", "s1"))),
    "bridge": Fault("servers 1 and 3 cannot reach each other", 50, _between(["s1"], ["s3"])),
    "client-cut": Fault("the agents of host 1 are cut off from server 1", 25, _between(["a1"], ["s1"])),
    "loss": Fault("30% of the packets between host 1 and the others are lost", 25, _AROUND_HOST_1, percent=30),
    "pause-agents": Fault("the agents of host 1 are paused", 25, signal=("a1", SIGSTOP)),
    "pause-server": Fault("server 1 is paused", 25, signal=("s1", SIGSTOP)),
    "kill-server": Fault("server 1 is killed, and restarted afterwards", 20, signal=("s1", SIGKILL)),
}
