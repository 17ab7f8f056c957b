"""Implements `Context.receive`.

A `receive` is a step, so a replay gets the same signal or the same timeout, and a race with other steps has the same
winner. The step reads the turn's mailbox in the log. If that is empty, the turn waits until `_signal_keeper` wakes it.

The broker's storage time decides whether a signal was in time, so the result does not depend on when a host runs.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import aclosing
from math import inf
from typing import Any

from google.protobuf.message import DecodeError, Message

from ..agents._behavior_specs import RpcSpec
from ..agents._cross_thread_calls import in_loop
from ..agents._send_argument_validation import is_number
from ..declared._sender_conflicts import ConflictingDeclaration, parser_for
from ..errors import AgentBusError, ConfigurationError, NotYetTrusted, SignalTimeout
from ..messaging._encoding._serialization import full_name
from ..transports._interface import StoredMessage
from ._codec import TurnAsked, decode_outcome, encode_outcome
from ._machine import StepFinished, StepId
from ._replay_state import ReplayState
from ._signal_mailbox import (
    DEADLINE,
    OPENED,
    RECEIVE,
    MailboxStart,
    SignalMailbox,
    StoredSignal,
    TakenSignal,
    mailbox_start,
    open_signal,
    stored_messages,
    taken_entry,
    taken_signals,
    undeclared_signal,
)
from ._signal_races import OpenReceive, SignalRace
from ._signal_targets import mailbox_of
from ._step_matching import Match
from ._step_runner import StepRunner
from ._waiting import LONG_S, POLL_S, RETRY_S

LONGEST_PARKING_S = 7 * 86400.0
"""A turn without a timeout is replayed this often, because a stored wait needs an end."""
MANY_SIGNALS = 8
"""A turn with this many signals may wait in its handler until the first poll. If it were parked at once, each signal of
a quick series would replay all earlier ones."""
TRUST_S = 60.0
"""Seconds for which a signal of a sender that is not known yet holds back the later signals."""


class TurnSignals:
    """The signals of one run of a turn's handler.

    Args:
        kinds: The types that the method declares with ``signals=``.
    """

    def __init__(self, steps: StepRunner, mailbox: SignalMailbox, kinds: Sequence[type[Message]]) -> None:
        self._steps = steps
        self._facts = steps.facts
        self._bus = steps.facts.port.bus
        self.kinds = kinds
        self._mailbox = mailbox
        self._start = mailbox_start(steps.facts.replay) or self._open_mailbox()
        self._calls = Counter[type[Message]]()  # the calls of `receive` in this run
        self._taken: dict[str, StepId] = {}  # the step that has each signal, by `signal_key`
        # How far the mailbox has been read, by step name and `sender`. `_put_back` replaces the dictionary.
        self._positions: dict[tuple[str, str | None], int] = {}
        self._race = SignalRace(self._peek)
        self._read_journal(steps.facts.replay)

    def _read_journal(self, replay: ReplayState) -> None:
        has_gaps = False
        for step, taken in taken_signals(replay):
            if not _is_replayed(replay, step):
                has_gaps = True
                continue
            self._taken[taken.key] = step
            if taken.position and taken.event == replay.event:
                self._positions[step.name, None] = taken.position
        if has_gaps:
            self._positions.clear()

    def _open_mailbox(self) -> MailboxStart:
        """Record the request's position for the retries of the turn, whose own events follow its early signals."""
        delivery = self._facts.ctx.delivery
        assert delivery is not None
        start = MailboxStart(".".join(self._mailbox), delivery.sequence, self._facts.stored_s)
        self._facts.record(StepFinished(OPENED, encode_outcome(start)))
        return start

    def receive[S: Message](self, kind: type[S], timeout_s: float | None, sender: str | None) -> Coroutine[Any, Any, S]:
        """See `Context.receive`. The call is registered at once, because another task may await it."""
        self._check(kind, timeout_s, sender)
        self._calls[kind] += 1
        # With its number, no call equals an earlier one. It would otherwise count as a retry after a timeout.
        source, steps = (_receive, (self._calls[kind],)), self._steps
        found = steps.lookup.describe(RECEIVE + full_name(kind), source, steps.root, steps.note_reaction())
        limit_s = inf if timeout_s is None else timeout_s
        return in_loop(self._facts.port, lambda: self._run_step(found, kind, limit_s, sender))

    def _check(self, kind: type[Message], timeout_s: Any, sender: object) -> None:
        if kind not in self.kinds:
            raise undeclared_signal(self._mailbox.method, kind, self.kinds)
        if timeout_s is not None and not (is_number(timeout_s) and timeout_s >= 0):
            raise ConfigurationError(f"ctx.receive: timeout_s={timeout_s!r} is invalid. Pass 0 or more seconds.")
        if sender is not None and not (isinstance(sender, str) and sender):
            raise ConfigurationError(f"ctx.receive: sender={sender!r} is invalid. Pass the name of an agent or a node.")
        if self._steps.scope is not self._steps.root:
            raise ConfigurationError(
                "ctx.receive was called in a step or a tool, which would repeat its effects after the wait. Call it in "
                "the durable method itself."
            )

    async def _run_step[S: Message](self, found: Match, kind: type[S], timeout_s: float, sender: str | None) -> S:
        matched: list[Match] = []  # A replay can be cancelled while `reach` waits for the earlier results.
        with self._race.entered(kind, sender) as reader:
            try:
                call = await self._steps.reach(found, matched.append)
                return await self._steps.complete(call, lambda _: self._wait(call.step, reader, timeout_s), 0)
            except BaseException:
                if matched:
                    self._put_back(found.call.step)
                raise

    def _put_back(self, step: StepId) -> None:
        """Leave the signal of a failed or cancelled step to the other calls."""
        if step in self._taken.values():
            self._taken = {key: taker for key, taker in self._taken.items() if taker != step}
            self._positions = {}
            self._facts.waits.wake_tasks()

    async def _wait(self, step: StepId, reader: OpenReceive, timeout_s: float) -> Message | None:
        due_s = self._deadline_s(step, timeout_s)
        self._race.set_deadline(reader, due_s)
        revision = None
        stays_until_s = self._facts.clock() + POLL_S / 2 if len(self._taken) >= MANY_SIGNALS else -inf
        while True:
            changed = self._race.changed
            # Only a read that starts after the deadline can prove a timeout. A timer can fire slightly early.
            is_overdue = due_s - self._facts.clock() <= 0.001
            try:
                signal = await self._peek(reader, due_s)
                has_outcome = signal is not None or is_overdue
                is_first = has_outcome and await self._race.is_first(reader, signal)
            except AgentBusError as error:
                is_temporary = error.retryable or isinstance(error, NotYetTrusted)
                if not is_temporary or self._facts.waits.hand_over_after(error):
                    raise
                await asyncio.sleep(RETRY_S)
                continue
            if is_first and not changed.is_set():
                break
            if has_outcome:
                await changed.wait()
            else:
                left_s = min(max(0.0, due_s - self._facts.clock()), LONGEST_PARKING_S)
                is_long = left_s > LONG_S and self._facts.clock() >= stays_until_s
                revision = await self._facts.waits.wait(revision, left_s, is_timer=True, is_long=is_long)
        self._race.set_deadline(reader, None)
        if signal is None:
            source = "" if reader.sender is None else f" from {reader.sender!r}"
            raise SignalTimeout(f"no {reader.kind.__name__} signal{source} has arrived within {timeout_s:g} s")
        self._positions[step.name, reader.sender] = signal.sequence
        self._record(step, signal, position=0 if reader.sender else signal.sequence)
        return self._parse(reader.kind, signal)

    def _deadline_s(self, step: StepId, timeout_s: float) -> float:
        """Return the stored deadline. Its entry names the turn's event, so a retry of the turn gets a new one."""
        replay = self._facts.replay
        entry = StepId(f"{DEADLINE}{step.name} in {replay.event}", step.number)
        if replay.has_finished(entry):
            return decode_outcome(replay.outcomes[entry], entry.name)
        due_s = self._facts.clock() + timeout_s
        if due_s < inf:
            self._facts.add(StepFinished(entry, encode_outcome(due_s)))
        return due_s

    async def _peek(self, reader: OpenReceive, due_s: float) -> StoredSignal | None:
        """Return a call's first signal that no step has taken, if that signal was stored by the deadline."""
        kind, sender = reader.kind, reader.sender
        positions, key = self._positions, (RECEIVE + full_name(kind), sender)
        topic = self._mailbox.topic(full_name(kind))
        async with aclosing(stored_messages(self._bus, topic, positions.get(key, 0))) as messages:
            async for stored in messages:
                signal = self._open(stored)
                is_free = signal is not None and signal.key not in self._taken and sender in (None, signal.sender)
                if positions is not self._positions or (is_free and stored.time_s > due_s):
                    break
                if signal is not None and is_free and self._parse(kind, signal) is not None:
                    return signal
                positions[key] = stored.sequence
        return None if positions is self._positions else await self._peek(reader, due_s)

    def _record(self, step: StepId, signal: StoredSignal, position: int) -> None:
        self._taken[signal.key] = step
        self._facts.raise_if_over()
        taken = TakenSignal(signal.key, signal.sender, signal.stored_s, position, self._facts.replay.event)
        self._facts.add(StepFinished(taken_entry(step), encode_outcome(taken)))

    def _open(self, stored: StoredMessage) -> StoredSignal | None:
        if not self._start.precedes(stored.sequence, stored.time_s):
            return None
        try:
            return open_signal(self._bus, stored)
        except NotYetTrusted:
            if self._facts.clock() < max(stored.time_s, self._facts.started_s) + TRUST_S:
                raise
            return None

    def _parse[S: Message](self, kind: type[S], signal: StoredSignal) -> S | None:
        try:
            return parser_for(kind, signal.envelope.declaration)(signal.envelope.payload)
        except ConflictingDeclaration as conflict:  # The handler must not continue as if nobody had sent the signal.
            raise self._facts.stop(conflict) from None
        except DecodeError as error:
            self._facts.ctx.log.warning("ignored a malformed signal", sender=signal.sender, error=str(error))
            return None


def open_signals(steps: StepRunner, asked: TurnAsked, spec: RpcSpec) -> TurnSignals | None:
    """Return None for a turn that nobody can signal, because its caller has chosen no id."""
    mailbox = mailbox_of(steps.facts.ctx.me, spec.name, asked.receipt, full_name(spec.type))
    return None if mailbox is None else TurnSignals(steps, mailbox, spec.signals)


def _is_replayed(journal: ReplayState, step: StepId) -> bool:
    """Return whether a replay returns a step's signal. It does so after a cancellation that no other step follows."""
    failure = journal.failures.get(step)
    return journal.has_finished(step) and (failure is None or (journal.is_cancelled(step) and not failure.is_followed))


def _receive(number: int) -> None:
    """Stands for the function of a `receive` step."""
