"""Turn the work of a node's handlers into streams of their rates, errors and durations. This module does no I/O.

The share of one copy says little, because a deployment, a failover or a new copy moves the work between nodes. If the
copies of a handler share their calls, each node therefore watches the rate of the whole fleet.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf, isnan

from ._departure import DepartureDetector
from ._machine import HANDLERS
from ._model import ANOMALY, LEARNING, IncidentRecord, Reading, StreamState
from ._stream import WatchedStream

INTERVAL_S = 6.0
"""An alarm needs six intervals, and must be reported within a minute."""
HANG_SEVERITY = 4.0
MISSED_BURSTS = 16.0
"""The further bursts of calls that must be missing after a rate has fallen. A single call is a burst too."""
BURST_MEMORY = 200
STARTUP_SLOTS = 4
"""The slots of the profile that the first hour overlaps."""
SLACK_S = 0.001
"""A mean duration that has risen by less is no incident, because a busy event loop causes such a rise too."""
DROPPED_S = 86_400.0
"""How long after its last call the rate of a request is watched, although no method of the node answers it."""


@dataclass(slots=True)
class HandlerWork:
    """What the copies of one handler on a node have done in one interval.

    Attributes:
        calls: The calls that have ended, including the `errors`.
        role: What the handler answers. It identifies the handler across releases, which may rename the method.
        is_shared: Whether each call goes to one copy. Otherwise, each of the `copies` gets all calls.
        hang: The age and the limit of a call that has run too long, if no call has succeeded since its start.
    """

    calls: int = 0
    errors: int = 0
    busy_s: float = 0.0
    role: str = ""
    is_shared: bool = True
    copies: int = 1
    hang: Reading | None = None


class HandlerStream(WatchedStream):
    """A stream whose level does not depend on the number of nodes. A time without calls shows in the rate."""

    def __init__(self, window_s: float) -> None:
        super().__init__(window_s, None, 0.5, inf, None)

    def note_fleet(self, nodes: int, incident: IncidentRecord | None, clock_s: float) -> None:
        super().note_fleet(0, incident, clock_s)


class PresenceStream(HandlerStream):
    """The stream that is silent if its node fails. It has constant readings only so that its incident is stored."""

    def _reading(self, kind: str) -> None:
        return None


class RateStream(HandlerStream):
    """The calls of a second.

    Calls often come in bursts, so a fall counts only when it is more than a long pause. Each morning and each scheduled
    job is a rise, so a rise counts only when the same time of an earlier week is known.
    """

    def __init__(self, window_s: float) -> None:
        super().__init__(window_s)
        self._missed = 0.0  # the bursts that are missing since the start of the alarm
        self._previous: float | None = None  # the rate of the last interval
        self._squares = 0.0  # This and the next field are decaying sums, whose ratio is the size of a burst.
        self._rates = 0.0
        self._has_calls = False

    def add(self, calls: int, clock_s: float, now: float) -> None:
        if calls and not self._has_calls:
            self._has_calls = True
            self._forget_startup()
        rate = calls / INTERVAL_S
        self.observe_batch(clock_s, 1, rate, now)
        departures = self._departures
        departures.noise.unit = 1 / INTERVAL_S  # A constant rate would never reveal the size of one call.
        if departures.departure is None:
            self._learn_bursts(rate)
        elif self._missed < MISSED_BURSTS and not departures.departure.is_rise:
            usual = departures.reading(rate).usual_low
            if usual > 0:  # Only a rate below half the usual rate adds up. Chance alone would reach a higher limit.
                self._missed = max(0.0, self._missed + (usual - 2 * rate) / self._burst(usual))
        if calls and not departures.knows_week and self._is_harmless(rate):
            departures.discard_means()  # The normal mean follows the traffic only while there is no departure.
        self._previous = rate

    def poll(self, now: float) -> StreamState:
        state = super().poll(now)
        if state.kind == ANOMALY:
            is_pause = state.severity < 0 and self._missed < MISSED_BURSTS
            return StreamState(LEARNING) if is_pause else state  # This neither starts nor ends an incident.
        if self._departures.departure is None:
            self._missed = 0.0
        return state

    def _is_harmless(self, rate: float) -> bool:
        """Return whether a rate is part of a rise, or makes up for a pause that has started no incident."""
        departure = self._departures.departure
        if departure is None:
            return rate > self._departures.reading(rate).usual_high
        return not departure.is_rise and not self._missed and self.incident is None

    def _forget_startup(self) -> None:
        """Forget a short wait for the very first call, which would make a standstill normal for a day."""
        history = self._departures.history
        means = [each for each in history.series.means if not isnan(each)]
        if len(means) <= STARTUP_SLOTS and not any(means) and self._departures.departure is None:
            self._departures = DepartureDetector(history.first_own)

    def _learn_bursts(self, rate: float) -> None:
        if self._previous is not None and (rate or self._previous):
            self._squares += (rate - self._previous) ** 2 / 2 - self._squares / BURST_MEMORY
            self._rates += rate - self._rates / BURST_MEMORY

    def _burst(self, usual: float) -> float:
        """Return the size of a burst, which is the variance divided by the mean. A new process has only the profile."""
        return max(self._departures.noise.error(usual, 1) ** 2 / usual, self._squares / (self._rates or inf))


class RisingStream(HandlerStream):
    """A stream for which less is better.

    Attributes:
        hang: While it is set, the stream is anomalous.
    """

    def __init__(self, window_s: float, slack: float) -> None:
        super().__init__(window_s)
        self._slack = slack
        self._is_reported = False  # whether the current anomaly has been a rise
        self._last_hang: Reading | None = None
        self.hang: Reading | None = None

    @property
    def usual_high(self) -> float | None:
        """The highest normal mean at this time, if it is known."""
        return None if self._departures.is_learning else self._departures.reading(0.0).usual_high

    def poll(self, now: float) -> StreamState:
        state = super().poll(now)
        if self.hang is not None:
            self._last_hang = self.hang
            return StreamState(ANOMALY, INTERVAL_S, severity=max(state.severity, HANG_SEVERITY), reading=self.hang)
        if state.kind != ANOMALY:
            self._is_reported = False
            return state if state.reading else state._replace(reading=self._last_hang)
        self._is_reported |= state.reading is None or self._is_rise(state.reading)
        return state if self._is_reported else StreamState("", reading=state.reading)

    def _is_rise(self, reading: Reading) -> bool:
        return reading.value > (reading.usual_low + reading.usual_high) / 2 + self._slack


class HandlerStreams:
    """The three streams of one handler.

    Attributes:
        dropped_until: If only other nodes have the handler, the time until which its rate is watched.
    """

    def __init__(self, window_s: float, role: str, dropped_until: float | None = None) -> None:
        self.role = role
        self.dropped_until = dropped_until
        self.rate = RateStream(window_s)
        self.errors = RisingStream(window_s, 0.0)
        self.duration = RisingStream(window_s, SLACK_S)
        self._busy_s = 0.0  # of calls that have not ended, such as turns that wait
        for name, stream in self._by_name().items():
            stream.profile_name = f"{HANDLERS}/{role}/{name}"

    def by_metric(self, handler: str) -> dict[str, WatchedStream]:
        return {f"{HANDLERS}/{handler}/{name}": stream for name, stream in self._by_name().items()}

    def _by_name(self) -> dict[str, WatchedStream]:
        if self.dropped_until is not None:
            return {"rate": self.rate}
        return {"rate": self.rate, "errors": self.errors, "duration_s": self.duration}

    def add(self, work: HandlerWork, clock_s: float, now: float) -> None:
        self.errors.observe_batch(clock_s, work.calls, work.errors, now)
        self._busy_s += work.busy_s
        if work.calls:
            self.duration.observe_batch(clock_s, work.calls, self._busy_s, now)
            self._busy_s = 0.0
        elif work.hang and self.duration.usual_high is not None:  # Only a stream with readings stores its incident.
            self.duration.observe_batch(clock_s, 1, work.hang.value, now)
        # A hang outlasts its call, because healing cancels that call, and the next call needs time to be overdue.
        if work.hang or work.calls > work.errors:
            self.duration.hang = work.hang


class HandlerMetrics:
    """The streams of all handlers of one node.

    Attributes:
        agents: The names of the node's agents. The `HandlerWatch` sets it.
        refused: The handlers that are not watched, because the node has too many metrics.

    Args:
        watch: Starts watching the streams of a handler, and returns False if they do not fit.
        unwatch: Stops watching a metric.
    """

    def __init__(
        self, window_s: float, watch: Callable[[Mapping[str, WatchedStream]], bool], unwatch: Callable[[str], None]
    ) -> None:
        self._window_s = window_s
        self._watch = watch
        self._unwatch = unwatch
        self.handlers: dict[str, HandlerStreams] = {}
        self.agents: set[str] = set()
        self.refused: set[str] = set()
        self._calls = Counter[str]()  # since the last call of `observe_rates`
        self._presence = PresenceStream(window_s)
        watch({HANDLERS: self._presence})

    def add_own(self, work: Mapping[str, HandlerWork], clock_s: float, now: float) -> None:
        """Score the errors and the durations of an interval on this node, and count its calls."""
        self.refused &= work.keys()
        self._presence.observe_batch(clock_s, 1, 1.0, now)
        roles = {done.role for done in work.values()}
        for handler, streams in list(self.handlers.items()):
            if streams.dropped_until is None:
                is_current = handler in work
            else:
                is_current = now < streams.dropped_until and handler not in work and streams.role not in roles
            if not is_current:
                for metric in self.handlers.pop(handler).by_metric(handler):
                    self._unwatch(metric)
        for handler, done in work.items():
            if streams := self.handlers.get(handler) or self._start(handler, done.role):
                streams.add(done, clock_s, now)
                self._calls[handler] += done.calls if done.is_shared else round(done.calls / done.copies)

    def add_remote(self, calls: Mapping[str, int], now: float) -> None:
        """Count the calls of another node, which may run another release.

        If this node's copy of an agent lacks a request that is still called, the node watches its rate too. Otherwise,
        no node would notice that the calls fail as soon as the last old copy has stopped.
        """
        by_role = {streams.role: handler for handler, streams in self.handlers.items()}
        for key, count in calls.items():
            name, _, role = key.partition(" ")
            handler = by_role.get(role, name)
            agent, is_request, _ = role.partition("/request/")
            if handler not in self.handlers and is_request and agent in self.agents:
                self._start(handler, role, now + DROPPED_S)
            if streams := self.handlers.get(handler):
                self._calls[handler] += count
                if streams.dropped_until is not None:
                    streams.dropped_until = now + DROPPED_S

    def observe_rates(self, clock_s: float, now: float, *, is_complete: bool = True) -> None:
        """Score the calls of all nodes in the last interval. An incomplete interval is discarded."""
        for handler, streams in self.handlers.items() if is_complete else ():
            streams.rate.add(self._calls[handler], clock_s, now)
        self._calls.clear()

    def _start(self, handler: str, role: str, dropped_until: float | None = None) -> HandlerStreams | None:
        if handler in self.refused:
            return None
        streams = HandlerStreams(self._window_s, role, dropped_until)
        if not self._watch(streams.by_metric(handler)):
            self.refused.add(handler)
            return None
        self.handlers[handler] = streams
        return streams
