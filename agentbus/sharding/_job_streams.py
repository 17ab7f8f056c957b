"""The two streams of a job. One holds the inputs, and the other holds the result logs and attestations.

The subjects are ``{realm}.shard.{job}.in.{shard}``, ``{realm}.shard.{job}.out.{shard}`` and
``{realm}.shard.{job}.ok.{shard}.{agent}``. Each write to a log is a compare-and-set on its last message, so the server
refuses a former holder's writes. A full stream refuses new messages, so neither inputs nor results are dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from .._lowlevel import DEFAULT_REALM, Speaker, hub_transport, transport_and_realm
from .._lowlevel.storage import last_confirmed, unguessable_id
from .._support._storage_defaults import FOREVER, STORAGE_S
from .._support._subjects import check_name
from .._support._validation import check_bytes, count
from ..errors import ConfigurationError, Conflict
from ..transports._interface import Consumption, StoredMessage, StreamLimits, StreamSpec, Transport
from ._codec import decode_attest, decode_entry, encode
from ._model import Attest, Claim, Entry, Segment, ShardJob

INPUT_IDS_S = 100 * 365 * 86_400.0
"""The duplicate window of the inputs, because the broker has no unlimited window. An id expires with its input."""

Reader = Callable[[int, int, Entry | None], None]
"""Called with the shard, the sequence number, and the entry, which is None if it cannot be decoded."""


def _attestation_of(message: StoredMessage) -> Attest | None:
    """Decode an attestation if its body and subject name the same worker. Servers authorize only the subject."""
    attest = decode_attest(message.body)
    return attest if attest is not None and attest.by.name == message.subject.rpartition(".")[2] else None


class Journal:
    """Reads and writes the two streams that store a job on the broker.

    One stream holds the inputs, and the other the shards' logs and attestations. Create it with ``Journal(node, job)``.

    Args:
        transport: A `Node` or a `Context`.
        realm: Needed only with a bare transport.
        limits: See `ShardConfig.limits`, which has the same default.
        timeout_s: The timeout of one operation. The default covers two leader elections. Behind a site's uplink,
            the default is 5 s.
    """

    def __init__(
        self,
        transport: Speaker | Transport,
        realm: str | ShardJob = DEFAULT_REALM,
        job: ShardJob | None = None,
        *,
        limits: StreamLimits | None = None,
        timeout_s: float = STORAGE_S,
    ) -> None:
        if isinstance(realm, ShardJob):
            realm, job = DEFAULT_REALM, realm
        if job is None or (realm is DEFAULT_REALM and not isinstance(transport, Speaker)):
            raise ConfigurationError("a journal needs a Node or a Context, and a ShardJob. Write Journal(node, job).")
        transport, realm = transport_and_realm(transport, realm)
        self._transport, self._realm = transport, realm
        self._root = f"{check_name(realm, 'realm')}.shard.{job.name}"
        self._limits = replace(limits or StreamLimits(max_age_s=FOREVER), replicas=job.replicas)
        self._timeout_s = timeout_s
        self.job = job
        self.inputs_stream = f"agentbus_{realm}_shard_{job.name}_in"
        self.results_stream = f"agentbus_{realm}_shard_{job.name}_out"

    async def _streams(self) -> Transport:
        """Return the transport for the job's streams, which a realm with sites has at its hub."""
        return await hub_transport(self._transport, self._realm)

    async def ensure(self) -> None:
        """Creates the streams if they are missing. Raises `StorageFailed`, `NotConnected`."""
        input_limits = replace(self._limits, duplicate_window_s=INPUT_IDS_S)
        specs = (
            (self.inputs_stream, (f"{self._root}.in.*",), input_limits),
            (self.results_stream, (f"{self._root}.out.*", f"{self._root}.ok.*.*"), self._limits),
        )
        for name, subjects, limits in specs:
            await (await self._streams()).ensure_stream(
                StreamSpec(
                    name=name,
                    subjects=subjects,
                    limits=limits,
                    refuse_when_full=True,
                    shrink=self._limits.shrink,
                ),
                timeout_s=self._timeout_s,
            )

    # -- inputs ----------------------------------------------------------------------------------------------------

    async def put(self, shard: int, body: bytes, *, message_id: str, expected: int | None = None) -> int:
        """Store one input (a batch of records), and return its sequence number.

        After `StorageFailed`, the input may have been stored. Repeat the call with the same `message_id`, which the
        broker remembers for as long as the input. Each input of a job needs an id of its own.

        Raises:
            ConfigurationError: The job has no such shard, or the body is not bytes.
            Conflict: Another input of the job has this id, or the shard's last input is not `expected`.
            StorageFailed, PayloadTooLarge: See `Transport.store`.
        """
        shard = count("shard", shard)
        check_bytes("body", body)
        if not 0 <= shard < self.job.shards:
            raise ConfigurationError(f"job {self.job.name!r} has shards 0 to {self.job.shards - 1}, no shard {shard!r}")
        transport = await self._streams()
        subject = f"{self._root}.in.{shard}"
        stored = await transport.store(
            subject, body, message_id=message_id, expected=expected, timeout_s=self._timeout_s
        )
        if stored.duplicate:
            first = await transport.after(
                self.inputs_stream, f"{self._root}.in.*", stored.sequence - 1, timeout_s=self._timeout_s
            )
            # A server that lags behind may not have the first input yet.
            if (
                first is not None
                and first.sequence == stored.sequence
                and (first.subject, first.body) != (subject, body)
            ):
                raise Conflict(
                    f"job {self.job.name!r} has another input with the id {message_id!r}, so this input was not "
                    "stored. Give each input of a job its own message_id"
                )
        return stored.sequence

    async def inputs(self, shard: int, after: int, limit: int) -> list[tuple[int, bytes]]:
        """Return up to `limit` ``(sequence number, input)`` pairs after the sequence number `after`."""
        found: list[tuple[int, bytes]] = []
        while len(found) < limit:
            message = await (await self._streams()).after(
                self.inputs_stream, f"{self._root}.in.{shard}", after, timeout_s=self._timeout_s
            )
            if message is None:
                break
            after = message.sequence
            found.append((after, message.body))
        return found

    async def oldest_input(self) -> int:
        """Return the sequence number of the job's oldest stored input, or 0."""
        message = await (await self._streams()).after(
            self.inputs_stream, f"{self._root}.in.*", 0, timeout_s=self._timeout_s
        )
        return message.sequence if message else 0

    async def last_input(self, shard: int, *, confirmed: bool = False) -> int:
        """Return the sequence number of a shard's last input, or 0. See `last` for `confirmed`."""
        return await self._last(self.inputs_stream, f"{self._root}.in.{shard}", confirmed)

    async def check(self) -> Mapping[int, int]:
        """Return `counts`, or raise `ConfigurationError` if an input belongs to a shard that the job lacks."""
        counts = await (await self._streams()).subjects(
            self.inputs_stream, f"{self._root}.in.*", timeout_s=self._timeout_s
        )
        numbers = [int(number) for subject in counts if (number := subject.rpartition(".")[2]).isdecimal()]
        if (most := max(numbers, default=0)) >= self.job.shards:
            raise ConfigurationError(
                f"job {self.job.name!r} has inputs for shard {most}, so it was started with {most + 1} shards or "
                f"more, not {self.job.shards}. Use that number, or another name for the job"
            )
        return self._counts(counts)

    async def counts(self) -> Mapping[int, int]:
        """Return the number of inputs of each shard that has any."""
        counts = await (await self._streams()).subjects(
            self.inputs_stream, f"{self._root}.in.*", timeout_s=self._timeout_s
        )
        return self._counts(counts)

    def _counts(self, counts: Mapping[str, int]) -> Mapping[int, int]:
        return {shard: count for subject, count in counts.items() if (shard := self._shard(subject, -1)) is not None}

    # -- result logs -----------------------------------------------------------------------------------------------

    async def append(self, shard: int, entry: Claim | Segment, *, expected: int, message_id: str) -> int:
        """Append an entry to a shard's log, and return its sequence number.

        `expected` must be the last entry's sequence number, or 0 for an empty log.

        Raises:
            Conflict: The log has newer entries. Read them, because another worker may hold the shard.
            StorageFailed: The write was not acknowledged. It may have been stored.
            PayloadTooLarge: The results and the checkpoint do not fit into one message.
        """
        stored = await (await self._streams()).store(
            f"{self._root}.out.{shard}",
            encode(entry),
            message_id=message_id,
            expected=expected,
            timeout_s=self._timeout_s,
        )
        return stored.sequence

    async def attest(self, shard: int, attest: Attest) -> None:
        """Store an `Attest`."""
        await (await self._streams()).store(
            f"{self._root}.ok.{shard}.{attest.by.name}",
            encode(attest),
            message_id=unguessable_id(f"{self._root}.ok.{shard}.{attest.segment}.{attest.by}"),
            timeout_s=self._timeout_s,
        )

    async def entry(self, shard: int, sequence: int) -> Claim | Segment | None:
        """Return a log entry, or None if it is missing or undecodable."""
        message = await (await self._streams()).after(
            self.results_stream, f"{self._root}.out.{shard}", sequence - 1, timeout_s=self._timeout_s
        )
        return decode_entry(message.body) if message is not None and message.sequence == sequence else None

    async def next(self, shard: int, after: int) -> tuple[int, Claim | Segment | None] | None:
        """Return the first log entry after `after`, or None."""
        message = await (await self._streams()).after(
            self.results_stream, f"{self._root}.out.{shard}", after, timeout_s=self._timeout_s
        )
        return None if message is None else (message.sequence, decode_entry(message.body))

    async def last(self, shard: int, *, confirmed: bool = False) -> int:
        """Return the last sequence number of a shard's log, or 0.

        In a cluster, the result can be up to 20 s old unless it is `confirmed` by a majority of the servers.
        """
        return await self._last(self.results_stream, f"{self._root}.out.{shard}", confirmed)

    async def _last(self, stream: str, subject: str, confirmed: bool) -> int:
        transport = await self._streams()
        read = partial(last_confirmed, transport) if confirmed else transport.last
        message = await read(stream, subject, timeout_s=self._timeout_s)
        return message.sequence if message else 0

    async def next_attest(self, shard: int, after: int) -> tuple[int, Attest | None] | None:
        """Return a shard's first attestation after `after`, or None."""
        message = await (await self._streams()).after(
            self.results_stream, f"{self._root}.ok.{shard}.*", after, timeout_s=self._timeout_s
        )
        return None if message is None else (message.sequence, _attestation_of(message))

    async def follow(self, reader: Reader) -> Consumption:
        """Call ``reader(shard, sequence, entry)`` for every log entry and attestation, in order from the start.

        An undecodable `entry` is None.
        """

        def receive(message: StoredMessage) -> None:
            kind = message.subject.split(".", 4)[3]
            if kind == "out":
                shard = self._shard(message.subject, -1)
                if shard is not None:
                    reader(shard, message.sequence, decode_entry(message.body))
            else:
                shard = self._shard(message.subject, -2)
                attest = _attestation_of(message)
                if shard is not None and attest is not None:
                    reader(shard, message.sequence, attest)

        filters = (f"{self._root}.out.*", f"{self._root}.ok.*.*")
        return await (await self._streams()).follow(
            self.results_stream, filters, receive, after=0, timeout_s=self._timeout_s
        )

    def _shard(self, subject: str, token: int) -> int | None:
        word = subject.split(".")[token]
        number = int(word) if word.isascii() and word.isdigit() and len(word) < 10 else -1
        return number if 0 <= number < self.job.shards else None
