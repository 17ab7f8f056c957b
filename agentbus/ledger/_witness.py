"""The `Witness` agent, which cosigns a log's checkpoint if it extends the checkpoints cosigned before.

The witness stores a checkpoint durably before it sends its cosignature. It does not read records, and only ensures that
everybody sees the same log.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from hashlib import sha256
from typing import ClassVar

from ..agents._agent import Agent
from ..agents._decorators import on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import ConfigurationError, LedgerInvalid, Refused
from ._codec import CosignReply, CosignRequest, HeldReply, HeldRequest, to_outcome
from ._log_store import Files
from ._signed_checkpoints import Note, NoteSignature, cosign, open_checkpoint
from ._signing_keys import NOTE, Key, Signer
from ._witness_machine import (
    MAX_EVIDENCE,
    Cosign,
    CosignedCheckpoint,
    Evidence,
    OfferedCheckpoint,
    Outcome,
    Refuse,
    StoreEvidence,
    WitnessMachine,
)

MAX_PROOF = 64
"""The maximum number of hashes in a proof, which suffices for a tree of 2^63 leaves."""

STARTED = "witness/started"
"""A file that shows that a witness has used its store, even if it has cosigned nothing."""

_EVIDENCE = (Outcome.FORK, Outcome.ROLLBACK, Outcome.INCONSISTENT)


class Witness(Agent):
    """An agent that cosigns a log's checkpoint only if it extends the checkpoints that the agent has cosigned before.

    To get the witness's newest checkpoint, call `held`, send the agent a ``HeldRequest``, or read the file
    ``witness/.../checkpoint`` in its folder. Do not store the witness's secret key on the log's machine.

    A witness that has lost its files would cosign any history, so it does not start with an empty store unless you pass
    `new`. It cannot detect an outdated copy of its store (see docs/guides/voting.md#running-clerks-and-witnesses).

    Args:
        store: A `Folder` or `InBucket` that nothing else uses.
        signer: The witness's key, which must not sign anything else.
        logs: The public keys of the logs to cosign.
        new: Allows an empty store. Remove it after the first start. It never resets a store.
        clock: Returns the Unix time.
    """

    __agentbus_singleton__ = "each copy could cosign a different history"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        store: Files,
        signer: Signer,
        *,
        logs: Iterable[Key],
        new: bool = False,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._store = store
        self._signer = signer
        self._new = new
        self._logs = {key.name: key for key in logs}
        if any(key.kind != NOTE for key in self._logs.values()):
            raise ConfigurationError("a log's key signs notes: give Key.of(signer)")
        self._clock = clock
        self._machine = WitnessMachine()
        self._cosigned: dict[str, bytes] = {}
        self._evidence: dict[tuple[str, Outcome, int], Evidence] = {}

    def held(self, origin: str) -> bytes | None:
        """Return a log's newest note with this witness's cosignature, for ``verify(checkpoints=...)``, or None."""
        return self._cosigned.get(origin)

    def evidence(self, origin: str) -> list[Evidence]:
        """Return a log's `Evidence`, forks first."""
        found = [(_EVIDENCE.index(key[1]), key[2], one) for key, one in self._evidence.items() if key[0] == origin]
        return [one for _, _, one in sorted(found, key=lambda each: each[:2])]

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    @on_start
    async def _begin(self, ctx: Context) -> None:
        await self._store.open(ctx.transport, ctx.realm)
        held: dict[str, CosignedCheckpoint] = {}
        kinds = [(origin, outcome) for origin in self._logs for outcome in _EVIDENCE]
        # A read from a cluster can take a second, but concurrent reads wait together.
        started, *contents = await asyncio.gather(*map(self._store.read, [STARTED, *map(_path, self._logs)]))
        if started is None and not any(contents):
            await self._start_new_store(ctx)
        counts = await asyncio.gather(*(self._read_evidence(*kind) for kind in kinds))
        for (origin, key), content in zip(self._logs.items(), contents, strict=True):
            if content is not None:
                note, checkpoint = open_checkpoint(content, key)
                held[origin] = CosignedCheckpoint(checkpoint, bytes(Note(note.text, _by(note, key))))
                self._cosigned[origin] = content
        self._machine = WitnessMachine(held, dict(zip(kinds, counts, strict=True)))

    async def _start_new_store(self, ctx: Context) -> None:
        try:
            if not self._new:
                raise ConfigurationError(
                    f"the store of the witness {ctx.me!r} is empty, so the witness would cosign any history. Pass the "
                    "store that it has used before, or pass new=True if it has never cosigned these logs"
                )
            await self._store.write([(STARTED, b"1")])
        except BaseException:
            await self._store.close()
            raise

    async def _read_evidence(self, origin: str, outcome: Outcome) -> int:
        for number in range(MAX_EVIDENCE):
            first = await self._store.read(_path(origin, outcome, number, "held"))
            second = first and await self._store.read(_path(origin, outcome, number, "offered"))
            if first is None or second is None:
                return number
            self._evidence[origin, outcome, number] = Evidence(outcome, first, second)
        return MAX_EVIDENCE

    @on_stop
    async def _end(self, ctx: Context) -> None:
        await self._store.close()

    # -- requests ------------------------------------------------------------------------------------------------------

    @rpc(CosignRequest, CosignReply)
    async def cosign(self, request: CosignRequest, ctx: Context) -> CosignReply:
        """Answer a request to cosign a checkpoint. Raises `Refused` if the log is unknown or has not signed it."""
        try:
            claimed = Note.parse(request.checkpoint).checkpoint.origin
            key = self._logs.get(claimed)
            if key is None:
                raise LedgerInvalid(f"no log named {claimed!r} is known here")
            note, checkpoint = open_checkpoint(request.checkpoint, key)
        except LedgerInvalid as error:
            raise Refused(str(error)) from None
        if len(request.proof) > MAX_PROOF:
            raise Refused(f"a proof of {len(request.proof)} hashes: {MAX_PROOF} are enough for any log")
        note = Note(note.text, _by(note, key))  # Drop all signatures except the log's own.
        offered = OfferedCheckpoint(
            checkpoint=checkpoint, note=bytes(note), old_size=request.old_size, proof=tuple(request.proof)
        )
        reply = CosignReply()
        for effect in self._machine.handle(offered, ctx.now()):
            match effect:
                case Cosign():
                    reply = await self._sign(note, effect.held)
                case Refuse():
                    reply = _refusal(effect)
                case StoreEvidence():
                    await self._accuse(effect, ctx)
        return reply

    async def _sign(self, note: Note, held: CosignedCheckpoint) -> CosignReply:
        origin, size = held.checkpoint.origin, held.checkpoint.size
        line = cosign(note, self._signer, int(self._clock()))
        content = bytes(note.plus([line]))
        await self._store.write([(_path(origin), content)])
        self._cosigned[origin] = content
        return CosignReply(outcome=to_outcome(Outcome.COSIGNED), held_size=size, cosignature=line.line)

    async def _accuse(self, accusation: StoreEvidence, ctx: Context) -> None:
        origin, number, evidence = accusation.origin, accusation.number, accusation.evidence
        ctx.log.error("a log contradicts itself", origin=origin, how=evidence.outcome.value)
        self._evidence[origin, evidence.outcome, number] = evidence
        await self._store.write(
            [
                (_path(origin, evidence.outcome, number, "held"), evidence.held),
                (_path(origin, evidence.outcome, number, "offered"), evidence.offered),
            ]
        )

    @rpc(HeldRequest, HeldReply)
    async def tell_held(self, request: HeldRequest, ctx: Context) -> HeldReply:
        """Answers with the newest cosigned checkpoint of a log."""
        return HeldReply(checkpoint=self.held(request.origin) or b"")


def _refusal(effect: Refuse) -> CosignReply:
    held = effect.held
    return CosignReply(
        outcome=to_outcome(effect.outcome),
        held_size=held.checkpoint.size if held else 0,
        held=held.note if held else b"",
    )


def _by(note: Note, key: Key) -> tuple[NoteSignature, ...]:
    return tuple(signature for signature in note.signatures if signature.is_by(key))


def _path(origin: str, outcome: Outcome | None = None, number: int = 0, which: str = "") -> str:
    """Return the path of a log's file. The folder is a hash, because the log's name may not be a valid path."""
    log = sha256(origin.encode()).hexdigest()[:32]
    return f"witness/{log}/checkpoint" if outcome is None else f"witness/{log}/{outcome.value}/{number}/{which}"
