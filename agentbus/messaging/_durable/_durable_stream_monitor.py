"""Monitors the realm's streams for durable events.

The monitor warns of readers whose waiting events approach a limit, reports events that were dropped before they were
handled, and removes payloads that are not needed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf

from structlog.typing import FilteringBoundLogger

from ... import _upward as upward
from ..._concurrency._tasks import cancel, restarting, spawn
from ...errors import AgentBusError, Unauthorized
from ...transports._domains import DomainTransport
from ...transports._interface import ConsumerSpec, Inspecting, RestrictedTransport, StreamState, Transport
from ._cleared_positions import ClearedPositions, cleared_position
from ._durable_streams import DurableStreams
from ._loss_detection import Loss, LossDetector
from ._reader_records import ReaderRecords
from ._retention import EndangeredReader, Reader, RetentionEstimator, RetentionWarnings
from ._seen_horizon import SeenTrimmer

LOOK_S = 10.0
"""Seconds between two checks."""
TICK_S, PAUSE_S = 1.0, 1.5
"""A node with consumers runs a timer of `TICK_S` seconds. If it takes longer than `PAUSE_S`, the node was paused."""
FIRST_CHECK_S = 2.0
"""Seconds for which the first check may delay a subscriber, for example one that may not read single events."""
NEARLY_FULL, CALM = 0.8, 0.7
"""A warning is logged above the first fraction of a limit. It can repeat after usage has fallen below the second."""
SURVEY_S, SURVEY_SHARE = 300.0, 0.02
"""A log that is full of handled events is normal. Its readers are therefore checked again only after these seconds, or
after this fraction of the log's events or of its age limit."""


class StreamMonitor:
    """Checks the realm's streams periodically on behalf of one node.

    Args:
        transport: The connection to the broker.
        streams: The realm's streams.
        log: Receives the warnings.
        dead: Whether this node may read the state of the dead-letter stream.
        grow: Enlarges the streams, which other clients may be filling.
        records: The node's records of readers. Without them, only the node's own consumers are checked.
        cleared: Stores the positions of the node's quiet consumers.

    Attributes:
        on_log_state: For each consumer, a function that receives the log's state at each check, unless the consumer
            is quiet.
    """

    def __init__(
        self,
        transport: Transport,
        streams: DurableStreams,
        log: FilteringBoundLogger,
        *,
        dead: bool = True,
        grow: Callable[[], Awaitable[object]] | None = None,
        records: ReaderRecords | None = None,
        cleared: ClearedPositions | None = None,
    ) -> None:
        self._wire = transport
        self._streams = streams
        self._log = log
        self._grow = grow
        self._records = records
        self._cleared = cleared
        if cleared is not None:
            cleared.before_close = self._check_stopped
        looks = (self._look_at_log, self._look_at_content, SeenTrimmer(transport, streams).trim_if_due)
        self._looks = (*looks, self._look_at_dead) if dead else looks
        self._retention = RetentionEstimator(transport, streams.subjects.realm, streams.log)
        self._warnings = RetentionWarnings()
        self._survey: upward.ReaderSurvey | None = None
        self._surveyed = 0, -inf  # the log's last sequence number and the loop time at the last survey
        self._full: set[str] = set()
        self._readers: dict[str, tuple[LossDetector, Callable[[int], None]]] = {}
        self.on_log_state: dict[str, Callable[[StreamState], None]] = {}
        self._task: asyncio.Task[None] | None = None
        self._pause_watch: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Check the streams now, and then every `LOOK_S` seconds."""
        if self._task is None and isinstance(self._wire, Inspecting):
            self._task = spawn(restarting(partial(self._run, self._wire)), "streams: watch")

    def end(self) -> None:
        """Stop the checks."""
        cancel(self._task)
        cancel(self._pause_watch)
        if self._records is not None:
            self._records.end()

    async def read_by(
        self, spec: ConsumerSpec, received: Callable[[], int], lost: Callable[[int], None]
    ) -> LossDetector:
        """Register a consumer of the log, and check it. Call this before consuming, because a delivery closes the gap.

        Args:
            spec: The consumer.
            received: Returns the number of events that the subscriber has received.
            lost: Called with the number of the consumer's events that are known to have been dropped.
        """
        stored = partial(cleared_position, self._wire, self._streams.subjects.realm, spec.name)
        detector = self._readers[spec.name][0] if spec.name in self._readers else LossDetector(self._wire, spec, stored)
        self._readers[spec.name] = detector, lost
        detector.subscribe(received)
        if isinstance(self._wire, Inspecting):
            self._pause_watch = self._pause_watch or spawn(self._watch_pauses(), "streams: pauses")
            try:
                async with asyncio.timeout(FIRST_CHECK_S):
                    await self._look_at(await self._wire.stream_state(spec.stream), spec.name)
            except (AgentBusError, TimeoutError) as error:
                self._log.debug("a consumer could not be checked", consumer=spec.name, error=str(error))
        return detector

    def note_interruption(self) -> None:
        """Note that the node could not ask for events until now, so that even an idle consumer may have lost some."""
        for detector, _ in self._readers.values():
            detector.note_interruption()

    async def _watch_pauses(self) -> None:
        now = asyncio.get_running_loop().time
        while True:
            began_s = now()
            await asyncio.sleep(TICK_S)
            if now() - began_s > PAUSE_S:
                self.note_interruption()

    async def _run(self, transport: Inspecting) -> None:
        while True:
            if self._grow is not None:
                await self._grow()
            for look in self._looks:
                try:
                    await look(transport)
                except AgentBusError as error:  # disconnected, or a permission is missing
                    self._log.debug("a stream could not be checked", error=str(error))
            await asyncio.sleep(LOOK_S)

    async def _look_at_log(self, transport: Inspecting) -> None:
        state = await transport.stream_state(self._streams.log)
        for consumer, (detector, _) in list(self._readers.items()):
            await self._look_at(state, consumer)
            if not detector.is_quiet and consumer in self.on_log_state:
                self.on_log_state[consumer](state)
        await self._save_positions(state)
        last, surveyed_s = self._surveyed
        now_s = asyncio.get_running_loop().time()
        pause_s = min(SURVEY_S, SURVEY_SHARE * state.limits.max_age_s or inf)
        if abs(state.last - last) > SURVEY_SHARE * state.messages or now_s - surveyed_s >= pause_s:
            endangered = await self._endangered(state) if await self._retention.may_endanger(state) else []
            self._warnings.update(self._log, endangered, now_s)
            self._surveyed = state.last, now_s

    async def _endangered(self, state: StreamState) -> list[EndangeredReader]:
        """Check all readers of the realm. If the broker does not list them, check the consumers of this node."""
        if self._records is not None and isinstance(self._wire, DomainTransport):
            self._survey = self._survey or upward.ReaderSurvey(self._wire, self._streams.subjects.realm, self._records)
            with suppress(Unauthorized):
                return await self._survey.read(state)
        found = [
            await self._retention.judge(state, Reader("durable name", consumer.rpartition("--")[0]), oldest)
            for consumer, (detector, _) in list(self._readers.items())
            if (oldest := await detector.oldest_unhandled())
        ]
        return [each for each in found if each is not None]

    async def _look_at(self, state: StreamState, consumer: str) -> None:
        """Report events that the log dropped before a consumer received them."""
        if self._records is not None:
            self._records.note_consumer(consumer)
        self.report(consumer, state, await self._readers[consumer][0].check(state))

    async def _check_stopped(self) -> None:
        """Store the last positions of a stopping node, unless the log is far from dropping any event."""
        stopped = {consumer: detector for consumer, (detector, _) in self._readers.items() if detector.has_just_stopped}
        if stopped and isinstance(self._wire, Inspecting):
            state = await self._wire.stream_state(self._streams.log)
            if state.first > 1 or await self._retention.may_endanger(state):
                for consumer, detector in stopped.items():
                    self.report(consumer, state, await detector.check(state, closing=True))
                await self._save_positions(state, closing=True)

    async def _save_positions(self, state: StreamState, *, closing: bool = False) -> None:
        if self._cleared is not None:
            save = partial(self._cleared.save, self._streams, state=state, closing=closing)
            await asyncio.gather(*(save(name, each.ahead) for name, (each, _) in self._readers.items() if each.ahead))

    def report(self, consumer: str, state: StreamState, loss: Loss) -> None:
        """Log and count a loss of a consumer that `read_by` has registered."""
        if loss.at_most:
            self._dropped(consumer, state, loss)
            self._readers[consumer][1](loss.certain)

    async def _look_at_content(self, transport: Inspecting) -> None:
        """Remove the payloads of events that the log has dropped. In a realm with identities, the age limit does
        that."""
        if not isinstance(transport, RestrictedTransport) or transport.makes_streams:
            await self._streams.drop_content()

    async def _look_at_dead(self, transport: Inspecting) -> None:
        state = await transport.stream_state(self._streams.dead)
        remedy = f"drop or retry dead letters: {self._streams.subjects.command('dead ls')}"
        if state.fullest[0] == "max_bytes":
            remedy += f", or enlarge the stream: {self._streams.subjects.command('cluster --max-bytes dead=SIZE')}"
        self._warn(self._streams.dead, *state.fullest, remedy)

    def _warn(self, stream: str, setting: str, share: float, remedy: str) -> None:
        if share >= NEARLY_FULL and stream not in self._full:
            self._full.add(stream)
            self._log.warning("a stream is nearly full", stream=stream, full=f"{share:.0%} of {setting}", remedy=remedy)
        elif share < CALM:
            self._full.discard(stream)

    def _dropped(self, consumer: str, state: StreamState, loss: Loss) -> None:
        setting, share = state.fullest
        if share < NEARLY_FULL:
            setting = "max_age_s"
        self._log.error(
            "durable events were dropped before they were handled"
            if loss.certain
            else "durable events may have been dropped before they were handled",
            consumer=consumer,
            lost=loss.certain,
            at_most=loss.at_most,
            by=setting,
            remedy=f"raise it by Node(durable=StreamLimits({setting}=...)), or add nodes that handle them",
        )
