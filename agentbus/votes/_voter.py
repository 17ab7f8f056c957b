"""The `Voter` agent, which votes on proposals and enacts decisions.

A voter reads the log and the open proposals whenever the clerk announces a change, and also at a fixed interval. One
task enacts the verified decisions in order. Each open proposal has a task of its own, so a slow opinion delays nothing
else.

An opinion must rest on the history that the proposal belongs to. It therefore waits until the voter has enacted the log
up to the size that the clerk named with the proposal. A voter casts no vote while the clerk's log is shorter than its
own, and stops permanently if the two logs contradict each other.

User code sees only the enacted position, never the position up to which the log has been read. A starting voter's
position is outdated, so its other behaviors wait until it has enacted the log that an active clerk first showed it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Coroutine
from contextlib import aclosing, nullcontext
from functools import partial
from typing import Any, ClassVar, NoReturn

from google.protobuf.message import DecodeError

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import wait_for_event
from .._lowlevel import CallKey, attempt_at, close_gate, node_local, run_drained
from .._lowlevel.telemetry import NodeProblem, ProblemReporter
from .._support._validation import count, plain, shown
from ..agents._agent import Agent
from ..agents._decorators import lifespan, on, on_start
from ..agents._handler_context import Context
from ..errors import (
    AgentBusError,
    ConfigurationError,
    LedgerInvalid,
    Refused,
    SchemaMismatch,
    Unauthorized,
)
from ..security._nkeys import KeyPair
from ._ballots import Ballot, check_key_pair
from ._charter import Charter, check_charter
from ._client import RETRY_S, ClerkClient
from ._codec import ClerkChanged, DecisionProof, ProposalWithVotes, is_understood
from ._decisions import AcceptedProposal, DecisionSequence, LogForked, successor_in, value_of
from ._decorators import Handlers, Method, marked_methods
from ._effect_positions import EffectPositions
from ._proposing import AWAITED, LOG_IS_READ, VERIFIED_LOG

POLL_S = 2.0
"""Seconds between two requests to the clerk if it announces nothing."""
CATCH_UP_S = 2.0
"""Seconds for which an opinion waits for an `enacts` method that is itself waiting in `propose`."""
REPORT_S = 60.0
"""Seconds after which a lasting problem is logged again."""
FAILURES = 3
"""After this many failures of an `enacts` method in a row, a starting voter refuses requests."""
_close_gate = partial(close_gate, activity="has not enacted its log of decisions yet", exempt="_clerk_changed")


class Voter(Agent):
    """An agent that votes on proposals in its `@votes` methods, and applies decisions in its `@enacts` methods.

    The voter verifies each decision's votes, inclusion proof and cosignatures. It skips log records that are not valid
    decisions. If the log forks, the voter logs an error, and neither votes nor applies decisions until it is started
    again. Its node is not ready in the meantime, and the dashboard reports the problem.

    A proposal that is logged twice counts once. A decision whose type has no `@enacts` method is skipped. If a file
    with a proposal and its votes is missing from the log's subfolder ``attached/``, the voter logs an error, and enacts
    nothing further until you restore the file. The voter casts no vote while the clerk has fewer records than the voter
    has read. After a fork, restore the complete log before you restart the voter.

    While a starting voter enacts the existing log, its handlers wait and it makes no bids, but hooks and lifespans run.
    Requests fail with the retryable error `Busy` if the log cannot be read for 2 s, or if an `@enacts` method keeps
    failing. An `@enacts` method must not wait for a voter's handlers, because they may be waiting too.

    A starting copy of a voter receives its share of the requests, even if another copy is ready. To keep a second copy
    as a standby instead, set ``singleton = True``.

    Args:
        charter: The log's first charter. With a later one, the voter skips the decisions under earlier charters.
        key: The member's key. A non-member applies decisions, but does not vote.
        effects_from: The `Decision.number` from which the methods with ``replay=False`` run, if the broker has no
            position for them. Without it, such a voter does not start on a log that has decisions of their types,
            unless it has restored `enacted` from a checkpoint.

    Attributes:
        charter: The charter in force after the decisions that the voter has enacted, or skipped because of `enacted`.
            In an `@enacts` method for `Charter`, it is the new charter. In other `@enacts` methods, it is the charter
            under which the decision was made.
        key: The member's key.
        enacted: The last applied `Decision.number`, or -1. A starting voter enacts only higher numbers. Save it in a
            `CheckpointedAgent` to resume.
        enacted_root: The log's size and root hash after that decision, as a string. Save it with `enacted`, or the
            voter cannot detect a fork from before its start. Delete the checkpoint if you start a new log.
    """

    enacted: int = -1
    enacted_root: str = ""
    _opinions: ClassVar[Handlers] = {}
    _enactments: ClassVar[Handlers] = {}
    _effects: ClassVar[Handlers] = {}

    def __init__(self, charter: Charter, key: KeyPair, *, effects_from: int | None = None) -> None:
        self.charter = check_charter(charter)
        self.key = check_key_pair(key)
        self.__first = charter
        self.__effects_from = None if effects_from is None else count("effects_from", effects_from)
        if (self.__effects_from or 0) < 0:
            raise ConfigurationError(f"effects_from={effects_from} is negative. Pass a decision's number, or 0.")
        self.__changed = asyncio.Event()

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls._opinions = marked_methods(cls, "votes")
        cls._enactments = marked_methods(cls, "state")
        cls._effects = marked_methods(cls, "effect")

    @on(ClerkChanged, overflow="drop_oldest")
    async def _clerk_changed(self, event: ClerkChanged, ctx: Context) -> None:
        if ctx.topic == self.charter.name:
            self.__changed.set()

    @on_start
    async def _hold_back_behaviors(self, ctx: Context) -> None:
        _close_gate(ctx)

    @lifespan
    async def _follow_clerk(self, ctx: Context) -> None:
        self.__changed = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            session = _VoterSession(
                self, self.__first, self._opinions, self._enactments, self._effects, self.__effects_from, tasks, ctx
            )
            tasks.create_task(session.enact(), name=f"{ctx.me}: enact")
            try:
                while True:
                    self.__changed.clear()
                    await session.poll()
                    await wait_for_event(self.__changed, POLL_S)
            except LogForked as error:
                await session.halt(error)


class _VoterSession:
    """The state and the tasks of a voter, from its start until it stops."""

    def __init__(
        self,
        voter: Voter,
        first: Charter,
        opinions: Handlers,
        enactments: Handlers,
        effects: Handlers,
        effects_from: int | None,
        tasks: asyncio.TaskGroup,
        ctx: Context,
    ) -> None:
        self._voter = voter
        self._opinions = opinions
        self._enactments = enactments
        self._tasks = tasks
        self._ctx = ctx
        self._clerk = ClerkClient(ctx, first)
        self._sequence = DecisionSequence(first)
        self._effects = effects
        self._effects_from = voter.enacted + 1 if effects_from is None and voter.enacted >= 0 else effects_from
        self._positions = EffectPositions(ctx, self._sequence, voter.key.public, effects)
        self._decided_types: set[str] = set()
        self._decided: asyncio.Queue[tuple[AcceptedProposal, DecisionProof]] = asyncio.Queue()
        self._considered: dict[str, asyncio.Task[None]] = {}
        self._last_decided = -1
        self._last_enacted = -1  # Unlike a restored `Voter.enacted`, it is never ahead of `Voter.charter`.
        self._last_at_start: int | None = None
        self._gate = _close_gate(ctx)
        self._read_problem = self._enact_problem = ""
        self._restored_size, self._restored_root = _parse_root(voter.enacted_root)
        self._not_reading = asyncio.Event()
        self._awaited: list[str] = []
        self._progress = asyncio.Event()  # It is set and replaced when records have been read or enacted.
        self._reported: dict[str, tuple[int, float]] = {}  # Maps each problem to the log's size and the time.
        self._answered_s = ctx.now()

    async def poll(self) -> None:
        """Read the new decisions and proposals. Raises `LogForked`."""
        try:
            await self._read_log()
            self._check_position()
            if self._last_at_start is None:
                await self._find_start()
            if self._opinions:
                await self._read_proposals()
            self._answered_s = self._ctx.now()
        except LogForked:
            raise
        except ConfigurationError as error:
            self._cannot_read(error)
            self._report(self._ctx.log.error, "the voter cannot start", error)
        except LedgerInvalid as error:
            self._cannot_read(error)
            self._report(self._ctx.log.error, "a record cannot be verified, and later decisions wait", error)
        except AgentBusError as error:
            if self._ctx.now() - self._answered_s > POLL_S:
                self._cannot_read(error)
                self._report(self._ctx.log.warning, "the clerk does not answer", error)

    async def _find_start(self) -> None:
        """Determine the last decision that the voter must enact before its behaviors run."""
        # A clerk also serves the records of an old backup. It lists proposals only if the witnesses confirm its log.
        await self._clerk.open_proposals(self._considered)
        if (listed := self._clerk.log_size) != self._sequence.size:
            await self._read_log()
        # The last records may be about to be cosigned. Until then nobody can enact them, so the wait is limited.
        until_s = self._ctx.now() + POLL_S
        while self._sequence.size < listed and self._ctx.now() < until_s:
            await asyncio.sleep(RETRY_S)
            await self._read_log()
        if (size := self._sequence.size) < (known := max(self._voter.enacted + 1, self._restored_size)):
            self._cannot_read(f"the clerk shows {size} of {known} records. Restore the complete log.")
        else:
            await self._positions.open(self._decided_types, self._effects_from)
            self._last_at_start, self._read_problem = self._last_decided, ""
            self._notify()
            self._update_gate()

    def _cannot_read(self, why: Exception | str) -> None:
        if self._last_at_start is None:
            self._read_problem = f"the voter is starting, and cannot read its log of decisions: {why}"
            self._update_gate()

    def _update_gate(self) -> None:
        if self._last_at_start is None or self._last_enacted < self._last_at_start:
            self._gate.refuse(self._read_problem or self._enact_problem)
        elif not self._gate.opened.is_set():
            self._gate.open()

    async def halt(self, error: LogForked) -> None:
        """Stop voting, and keep reporting the fork. Raising would restart the voter, and so erase its history."""
        self._cannot_read(error)
        self._drop_opinions(keep=())
        ctx = self._ctx
        since_s = ctx.now()
        sources = node_local(ctx, ProblemReporter).sources
        sources[ctx.me] = lambda: [NodeProblem(kind="forked", agent=ctx.me, count=1, for_s=ctx.now() - since_s)]
        try:
            while True:
                ctx.log.error("the log has forked, and the voter has stopped", error=str(error))
                await asyncio.sleep(REPORT_S)
        finally:
            sources.pop(ctx.me, None)

    def _drop_opinions(self, keep: Collection[str]) -> None:
        for proposal_id in [each for each in self._considered if each not in keep]:
            self._considered.pop(proposal_id).cancel()

    def _notify(self) -> None:
        self._progress.set()
        self._progress = asyncio.Event()

    def _check_position(self) -> None:
        """Report a restored `enacted` that belongs to another log, because it hides this log's first decisions."""
        if (enacted := self._voter.enacted) >= self._sequence.size:
            problem = f"enacted is {enacted}, but the clerk shows {self._sequence.size} records"
            error = LedgerInvalid(f"{problem}. If this is a new log, delete the agent's checkpoint.")
            self._report(self._ctx.log.error, "the voter is ahead of the log", error)

    def _report(self, log: Callable[..., object], event: str, error: Exception) -> None:
        size, reported_s = self._reported.get(event, (-1, 0.0))
        if size != self._sequence.size or self._ctx.now() - reported_s >= REPORT_S:
            self._reported[event] = self._sequence.size, self._ctx.now()
            log(event, number=self._sequence.size, error=str(error))

    async def _read_log(self) -> None:
        skipped: list[tuple[int, str]] = []
        self._not_reading.clear()
        try:
            async with aclosing(self._clerk.records(self._sequence.size)) as records:
                async for proof in records:
                    accepted = None
                    try:
                        accepted = self._sequence.add_proved(proof)
                    except Unauthorized as error:
                        skipped.append((proof.number, str(error)))
                    if self._sequence.size == self._restored_size and self._sequence.roots[-1] != self._restored_root:
                        raise LogForked(self._restored_size)
                    if accepted is not None:
                        self._read_problem = ""
                        self._update_gate()
                        self._decided.put_nowait((accepted, proof))
                        self._decided_types.add(accepted.ballot.proposal.type)
                        self._last_decided = proof.number
                    await asyncio.sleep(0)  # Verifying a long history must not block the node.
            if self._clerk.checkpoint:
                self._sequence.check_checkpoint(self._clerk.checkpoint)
        finally:
            self._not_reading.set()
            self._notify()
            if skipped:
                first, why = skipped[0]
                self._ctx.log.warning(
                    "skipped records that are not decisions", count=len(skipped), first=first, why=why
                )

    async def enact(self) -> None:
        """Pass the decisions to the voter's methods, in order."""
        VERIFIED_LOG.set(self._sequence)
        LOG_IS_READ.set(self._not_reading.wait)
        while True:
            accepted, proof = await self._decided.get()
            while accepted.ballot.proposal.type in self._effects and self._last_at_start is None:
                await self._progress.wait()  # The positions are not known yet.
            effect, state = await self._methods_for(accepted, proof.number)
            step = partial(self._enact_one, accepted, proof, effect, state)
            await run_drained(self._ctx, partial(self._start_enacting, step, proof.number))

    def _start_enacting(self, step: Callable[[], Coroutine[Any, Any, None]], number: int) -> asyncio.Task[None]:
        return self._tasks.create_task(step(), name=f"{self._ctx.me}: enact {number}")

    async def _methods_for(self, accepted: AcceptedProposal, number: int) -> tuple[Method | None, Method | None]:
        """Return the methods that must receive a decision, first for its effect and then for the state."""
        proposal = accepted.ballot.proposal
        if number <= self._voter.enacted:
            return None, None
        effect, state = self._effects.get(proposal.type), self._enactments.get(proposal.type)
        if effect and self._positions.is_done(proposal.type, number):
            effect = None
        try:
            if not all(
                kind is Charter or is_understood(kind, proposal.payload) for kind, _ in filter(None, (effect, state))
            ):
                await self._refuse_to_enact(proposal.type, number)
        except DecodeError as error:  # Another attempt would fail in the same way.
            self._ctx.log.error(
                "skipped a decision that cannot be decoded", number=number, type=proposal.type, error=str(error)
            )
            return None, None
        return effect, state

    async def _refuse_to_enact(self, kind: str, number: int) -> NoReturn:
        """Keep reporting a decision of which the voter would apply only a part."""
        self._enact_problem = (
            f"decision {number} has fields or enum values that this version of {kind} lacks. Declare them, and restart "
            "the voter."
        )
        self._update_gate()
        while True:
            self._ctx.log.error("a decision cannot be enacted, and later decisions wait", error=self._enact_problem)
            await asyncio.sleep(REPORT_S)

    async def _enact_one(
        self, accepted: AcceptedProposal, proof: DecisionProof, effect: Method | None, state: Method | None
    ) -> None:
        self._voter.charter = accepted.successor or self._sequence.charters[accepted.ballot.proposal.charter_hash]
        self._notify()
        self._awaited = []
        AWAITED.set(self._awaited)
        if effect is not None:
            decision, call = partial(accepted.decision, effect[0], proof), self._positions.call(accepted.ballot.id)
            run = partial(self._until_done, effect[1], decision, enacting=True, call=call)
            await self._positions.run_once(accepted.ballot.proposal.type, proof.number, run)
        if state is not None:
            await self._until_done(state[1], partial(accepted.decision, state[0], proof), enacting=True)
        self._voter.enacted = max(self._voter.enacted, proof.number)
        if proof.number == self._voter.enacted and proof.number + 1 >= self._restored_size:
            self._voter.enacted_root = f"{proof.number + 1}:{self._sequence.roots[proof.number + 1].hex()}"
        self._last_enacted, self._enact_problem = proof.number, ""
        self._update_gate()
        self._notify()

    async def _catch_up(self, size: int) -> None:
        """Wait until the log has been read and enacted up to this size, or until an `enacts` method needs votes."""
        while self._sequence.size < min(size, self._clerk.log_size):  # A new clerk may name a smaller size.
            await self._progress.wait()
        last = self._last_decided
        while self._last_enacted < last:
            if not await wait_for_event(self._progress, CATCH_UP_S) and self._awaited:
                return

    async def _until_done(
        self, method: str, argument: Callable[[], object], *, enacting: bool = False, call: CallKey | None = None
    ) -> object:
        """Call one of the voter's methods until it returns, and log each failure."""
        failures = 0
        while True:
            try:
                with nullcontext() if call is None else attempt_at(call):
                    return await getattr(self._voter, method)(argument(), self._ctx)
            except (Exception, asyncio.CancelledError) as error:
                # A method that awaits a cancelled task raises CancelledError, although this task must go on.
                if isinstance(error, asyncio.CancelledError) and (task := asyncio.current_task()) and task.cancelling():
                    raise
                self._ctx.log.error("a method failed, and will be called again", behavior=method, exc_info=error)
                if enacting and failures + 1 == FAILURES:
                    self._enact_problem = f"the voter is starting, and its @enacts method {method!r} keeps failing"
                    self._update_gate()
                await asyncio.sleep(backoff_s(failures, 0.5, 30.0))
                failures += 1

    async def _read_proposals(self) -> None:
        still_open, new = await self._clerk.open_proposals(self._considered)
        size, known = self._clerk.log_size, max(self._sequence.size, self._restored_size)
        if size < known:
            self._drop_opinions(keep=())
            error = LedgerInvalid(f"the clerk has {size} of {known} records. Restore the complete log.")
            self._report(self._ctx.log.error, "the clerk has lost records, and the voter does not vote", error)
            return
        self._drop_opinions(keep=still_open)
        for proposal_id, stored in new.items():
            # A proposal under another charter is read again, because the decision on that charter may be on its way.
            if proposal_id not in self._considered and stored.proposal.charter_hash == self._sequence.charter.hash:
                name = f"{self._ctx.me}: vote on {proposal_id}"
                self._considered[proposal_id] = self._tasks.create_task(self._consider(stored, size), name=name)

    async def _consider(self, stored: ProposalWithVotes, log_size: int) -> None:
        """Form an opinion on a proposal, and cast the vote."""
        ballot, charter, key = Ballot(stored.proposal), self._sequence.charter, self._voter.key
        handler = self._opinions.get(stored.proposal.type)
        if handler is None or charter.member_of(key.key) is None or any(v.member == key.key for v in stored.votes):
            return
        try:
            _check_proposal(ballot, charter, handler[0])
        except (AgentBusError, DecodeError) as error:
            self._ctx.log.warning("no vote is cast on a proposal", proposal=ballot.id, why=str(error))
            return
        await self._catch_up(log_size)
        while handler[0] is Charter and self._voter.charter != charter:  # A comparison with it would hide changes.
            await self._progress.wait()
        if ballot.id in self._sequence.numbers or charter.hash != self._sequence.charter.hash:
            return  # The proposal has ended meanwhile.
        opinion = await self._until_done(handler[1], partial(value_of, handler[0], stored.proposal.payload))
        opinion = plain(opinion)  # A comparison of numpy numbers does not return a Python bool.
        if isinstance(opinion, bool):
            await self._cast(ballot, opinion)
        elif opinion is not None:
            self._ctx.log.error("a @votes method must return True, False or None", behavior=handler[1])

    async def _cast(self, ballot: Ballot, yes: bool) -> None:
        vote = ballot.vote(yes, self._voter.key)
        while ballot.proposal.charter_hash == self._sequence.charter.hash:
            try:
                await self._clerk.cast(ballot, vote)
                return
            except (Refused, Unauthorized) as error:
                self._ctx.log.debug("a vote was not counted", proposal=ballot.id, why=str(error))
                return
            except AgentBusError:  # Only the clerk's clock decides whether the vote is too late.
                await asyncio.sleep(RETRY_S if self._ctx.clock() < ballot.proposal.deadline_us / 1e6 else POLL_S)


def _parse_root(given: object) -> tuple[int, bytes]:
    """Return the size and the hash in `Voter.enacted_root`. Raises `ConfigurationError`."""
    if given == "":
        return 0, b""
    if not isinstance(given, str) or not (found := re.fullmatch(r"([0-9]{1,19}):([0-9a-f]{64})", given)):
        raise ConfigurationError(f"enacted_root={shown(given)} is not valid. Restore the string that the voter had.")
    return int(found[1]), bytes.fromhex(found[2])


def _check_proposal(ballot: Ballot, charter: Charter, kind: type[Any]) -> None:
    """Raise an error unless a member has made the proposal, and the voter can see all of its content."""
    ballot.check(charter)
    if successor_in(ballot, charter) is None and not is_understood(kind, ballot.proposal.payload):
        raise SchemaMismatch(f"the proposal has fields that this version of {ballot.proposal.type} does not know")
    value_of(kind, ballot.proposal.payload)
