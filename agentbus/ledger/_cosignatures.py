"""Collect the cosignatures of a log's witnesses, without waiting for more witnesses than the quorum needs.

A round offers one checkpoint to all witnesses. It ends as soon as the quorum has signed, or all have answered. Slower
witnesses finish in the background, and their cosignatures are added to the stored note. Each witness gets one request
at a time, because it would take an overtaken request for a rollback.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

from .._concurrency._tasks import cancel_and_wait, spawn
from .._lowlevel import node_local
from .._lowlevel.telemetry import NodeProblem, ProblemReporter
from ..agents._handler_context import Context
from ..errors import AgentBusError, LedgerInvalid
from ._codec import CosignReply, CosignRequest, HeldReply, HeldRequest, from_outcome
from ._log_store import WITNESSED, Files
from ._log_writer import Log
from ._signed_checkpoints import Checkpoint, Note, NoteSignature, open_checkpoint
from ._signing_keys import Key
from ._witness_machine import Outcome

ABSENT_S = 30.0
"""Seconds of failed requests after which a witness is reported. A restart of the witness takes less time."""
RETRY_S = 10.0
"""Seconds between the requests to a failing witness while the log has no new checkpoint."""


@dataclass(slots=True)
class _CosigningRound:
    """The answers to one checkpoint so far. A witness that has refused or not answered has None."""

    note: Note
    answers: dict[str, NoteSignature | None] = field(default_factory=dict[str, NoteSignature | None])
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class CosignatureCollector:
    """Gets the checkpoints of one log cosigned, and stores the newest checkpoint that has a quorum.

    Args:
        log: The log.
        store: The log's store.
        witnesses: Maps the name of each cosigning agent to its key.
        quorum: The number of cosignatures that a checkpoint needs.
        timeout_s: Seconds that a witness has to answer.

    Attributes:
        witnessed: The newest checkpoint that enough witnesses have cosigned.
        refused: Witnesses that refuse this log, and why.
        missing: The witnesses that did not cosign in the last round.
        fenced: The error with which the store has refused this writer for good, or None.
    """

    def __init__(self, log: Log, store: Files, witnesses: Mapping[str, Key], quorum: int, timeout_s: float) -> None:
        self.witnessed: Note | None = None
        self.refused: dict[str, Outcome] = {}
        self.missing = tuple(witnesses)
        self.fenced: LedgerInvalid | None = None
        self._log = log
        self._store = store
        self._witnesses = dict(witnesses)
        self._quorum = quorum
        self._timeout_s = timeout_s
        self._held: dict[str, int] = {}
        self._failing_since_s: dict[str, float] = {}  # The witnesses whose latest request brought no cosignature.
        self._logged: dict[str, tuple[str, dict[str, str]]] = {}  # The latest logged failure of each witness.
        self._monitor: asyncio.Task[None] | None = None  # Runs while a witness fails.
        self._round: _CosigningRound | None = None
        self._askers: dict[str, asyncio.Task[None]] = {}
        self._rollback_checks: list[asyncio.Task[None]] = []
        self._collecting = asyncio.Lock()
        self._storing = asyncio.Lock()

    async def open(self) -> None:
        """Read the newest witnessed checkpoint from the store."""
        content = await self._store.read(WITNESSED)
        self.witnessed = None if content is None else Note.parse(content)

    async def close(self, wait_s: float = 0.0) -> None:
        """Give slow witnesses `wait_s` seconds, and then cancel their requests."""
        askers = list(self._askers.values())
        try:
            if askers and wait_s:
                await asyncio.wait(askers, timeout=wait_s)
        finally:
            await cancel_and_wait(self._monitor, *self._rollback_checks, *self._askers.values())

    def covering(self, number: int) -> Note | None:
        """Return the witnessed checkpoint if it includes this record."""
        note = self.witnessed
        return note if note is not None and note.checkpoint.size > number else None

    async def confirm_complete(self, key: Key, ctx: Context) -> bool:
        """Return whether a quorum of witnesses confirms that the log has all the records that they have cosigned.

        Args:
            key: The log's key. A witness is believed only if it shows a checkpoint that this key has signed.
            ctx: The context of the log's agent.

        Raises:
            LedgerInvalid: So many witnesses know a longer log that the others are no quorum.
        """
        asked = [spawn(self._held_size(name, key, ctx), f"{ctx.me}: ask {name}") for name in self._witnesses]
        sizes: list[int] = []
        try:
            for answer in asyncio.as_completed(asked):
                if (size := await answer) is not None:
                    sizes.append(size)
                longer = [each for each in sizes if each > self._log.size]
                if len(longer) > len(asked) - self._quorum:
                    raise LedgerInvalid(
                        f"the store has {self._log.size} records of the log {key.name!r}, but its witnesses have "
                        f"cosigned {min(longer)}. Use the log's own store, or restore a newer backup."
                    )
                if len(sizes) - len(longer) >= self._quorum:
                    return True
            return False
        finally:
            await cancel_and_wait(*asked)

    def check_for_rollback(self, key: Key, ctx: Context) -> None:
        """Start to ask whether the witnesses know a longer log. A restored backup starts no round while it is idle."""
        if self.covering(self._log.size - 1) is not None:
            self._rollback_checks = [
                spawn(self._compare_size(name, key, ctx), f"{ctx.me}: compare with {name}") for name in self._witnesses
            ]

    async def _compare_size(self, name: str, key: Key, ctx: Context) -> None:
        """Ask one witness until it answers, or until a round takes over."""
        while True:
            size = await self._held_size(name, key, ctx)
            if self._round is not None:
                return
            if size is not None:
                break
            self._failed(name, ctx)
            await asyncio.sleep(RETRY_S)
        if size > self._log.size:
            self._record_refusal(name, Outcome.ROLLBACK, size, ctx)
            self._failed(name, ctx)
        else:
            self._failing_since_s.pop(name, None)

    def _record_refusal(self, name: str, outcome: Outcome, held_size: int, ctx: Context) -> None:
        if self.refused.get(name) is not outcome:
            ctx.log.error("a witness refuses this log", witness=name, why=outcome.value, held=held_size)
        self.refused[name] = outcome

    async def _held_size(self, name: str, key: Key, ctx: Context) -> int | None:
        """Return the size of the newest checkpoint that a witness has cosigned, or None without a valid answer."""
        try:
            reply = await ctx.request(HeldRequest(origin=key.name), HeldReply, to=name, timeout_s=self._timeout_s)
            return open_checkpoint(reply.checkpoint, key)[1].size if reply.checkpoint else 0
        except AgentBusError:
            return None

    async def collect(self, ctx: Context) -> None:
        """Run a round for the log's newest checkpoint, unless that checkpoint is witnessed already."""
        async with self._collecting:
            note = self._log.note
            if note is None or not self._witnesses or (self.witnessed and self.witnessed.text == note.text):
                return
            current = self._round = _CosigningRound(note)
            for name in self._witnesses:
                self._start_asking(name, ctx)
            await current.ended.wait()
            self.missing = tuple(name for name in self._witnesses if current.answers.get(name) is None)

    def _start_asking(self, name: str, ctx: Context) -> None:
        if name not in self._askers or self._askers[name].done():
            self._askers[name] = spawn(self._follow(name, ctx), f"{ctx.me}: ask {name}")

    async def _follow(self, name: str, ctx: Context) -> None:
        """Ask one witness until it has answered the newest round."""
        while (current := self._round) is not None and name not in current.answers:
            try:
                current.answers[name] = await self._ask(name, current.note, ctx)
            except Exception as error:  # The round must end, and the next round makes a new attempt.
                ctx.log.error("a checkpoint was not cosigned", witness=name, error=repr(error))
                current.answers[name] = None
            if current.answers[name] is None:
                self._failed(name, ctx)
            else:
                self._failing_since_s.pop(name, None)
            await self._count(current, ctx)

    def _failed(self, name: str, ctx: Context) -> None:
        self._failing_since_s.setdefault(name, ctx.now())
        if self._monitor is None or self._monitor.done():
            self._monitor = spawn(self._monitor_failures(ctx), f"{ctx.me}: failing witnesses")

    async def _monitor_failures(self, ctx: Context) -> None:
        """Report the failing witnesses. An idle log starts no rounds, so ask them again to notice their recovery."""
        sources = node_local(ctx, ProblemReporter).sources
        sources[ctx.me] = lambda: self._problems(ctx)
        try:
            while self._failing_since_s:
                current = self._round
                await asyncio.sleep(RETRY_S)
                if current is not None and current is self._round:
                    for name in self._failing_since_s:
                        current.answers.pop(name, None)
                        self._start_asking(name, ctx)
        finally:
            sources.pop(ctx.me, None)

    def _problems(self, ctx: Context) -> Iterator[NodeProblem]:
        for name, since_s in self._failing_since_s.items():
            for_s = ctx.now() - since_s
            if name in self.refused:
                detail = "the witness refuses the log, because it has cosigned records that this log lacks"
            elif for_s >= ABSENT_S:
                event, fields = self._logged.get(name, ("the witness is absent, or does not know this log", {}))
                detail = fields.get("error", event).rstrip(".")
            else:
                continue
            yield NodeProblem(kind="witness", agent=ctx.me, subject=name, count=1, for_s=for_s, detail=detail)

    async def _count(self, current: _CosigningRound, ctx: Context) -> None:
        """Store the round's note when it reaches the quorum, and again when all witnesses have answered."""
        async with self._storing:
            lines = [line for name in self._witnesses if (line := current.answers.get(name)) is not None]
            complete, enough = len(current.answers) == len(self._witnesses), len(lines) >= self._quorum
            note = current.note.plus(lines)
            overtaken = self.covering(note.checkpoint.size) is not None
            if enough and (complete or not current.ended.is_set()) and not overtaken and note != self.witnessed:
                try:
                    await self._store.write([(WITNESSED, bytes(note))])
                    self.witnessed = note
                except Exception as error:  # The next round makes a new attempt.
                    ctx.log.error("a cosigned checkpoint was not stored", error=str(error))
                    self.fenced = error if isinstance(error, LedgerInvalid) else None
            if enough or complete:
                current.ended.set()

    async def _ask(self, name: str, note: Note, ctx: Context) -> NoteSignature | None:
        """Request a witness's cosignature. Returns None if the witness refuses or does not answer."""
        checkpoint = note.checkpoint
        for _ in range(2):  # The witness may hold a different size than this log remembers.
            try:
                reply = await self._offer(name, note, checkpoint, ctx)
            except AgentBusError as error:
                self._log_once(ctx.log.warning, "a witness has not cosigned", name, error=str(error))
                return None
            outcome = from_outcome(reply.outcome)
            if outcome is Outcome.COSIGNED:
                return self._cosignature(name, note, reply, ctx)
            if outcome is not Outcome.OTHER_SIZE or reply.held_size > checkpoint.size:
                self._record_refusal(name, outcome, reply.held_size, ctx)
                return None
            self._held[name] = reply.held_size
        return None

    async def _offer(self, name: str, note: Note, checkpoint: Checkpoint, ctx: Context) -> CosignReply:
        old = min(self._held.get(name, 0), checkpoint.size)
        proof = await self._log.prove_consistency(old, checkpoint.size) if old else []
        request = CosignRequest(checkpoint=bytes(note), old_size=old, proof=proof)
        return await ctx.request(request, CosignReply, to=name, timeout_s=self._timeout_s)

    def _cosignature(self, name: str, note: Note, reply: CosignReply, ctx: Context) -> NoteSignature | None:
        try:
            line = NoteSignature.parse(reply.cosignature)
            if note.plus([line]).signed_by(self._witnesses[name]):
                self._held[name] = note.checkpoint.size
                self.refused.pop(name, None)
                return line
        except LedgerInvalid as error:
            self._log_once(ctx.log.error, "a cosignature is invalid", name, error=str(error))
            return None
        self._log_once(ctx.log.error, "a cosignature was not made with the witness's key", name)
        return None

    def _log_once(self, log: Callable[..., object], event: str, name: str, **fields: str) -> None:
        """Log a witness's failure unless it repeats the previous one. The list of problems shows that it lasts."""
        if name not in self._failing_since_s or self._logged.get(name) != (event, fields):
            self._logged[name] = (event, fields)
            log(event, witness=name, **fields)
