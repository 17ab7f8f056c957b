"""Lets a release continue from the checkpoint of a release with other durable names, or of another kind of agent.

A singleton has its positions in its checkpoint, and an ordinary agent has them in consumers of the broker. An agent may
not move a consumer. An ordinary agent therefore stores the positions that it has inherited, and acknowledges the events
before them without handling them.

The broker reports how many events of a consumer are unfinished, but not which ones. An ordinary agent that stops with
such events therefore stores the last events that it has handled.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace

from ..._support._subjects import ALL, expand_topic, matches, type_name
from ...agents._agent import is_singleton
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF
from ...errors import CheckpointInvalid
from ...messaging._durable._burial import RETURNED
from ...messaging._durable._durable_streams import log_spec
from ...messaging._encoding._serialization import full_name
from ...runtime._singletons._stream_position import StreamPosition, position_of
from ...runtime._singletons._stream_reader import ConsumerHasGaps, consumer_progress
from ...transports._interface import ConsumerSpec, StreamLimits
from .._declarations import Comparison, Declaration, History, Reader, Refusal, ReleaseRefused, discard_hint
from .._key_value_bucket import Bucket
from .._store_access import get_confirmed
from ._codec import Head, read_head

SETTLE_S = 0.25
"""Seconds for the broker to apply the last acknowledgements of the previous copy, which it does not confirm."""
MAX_BEHIND = 1000
"""When handlers are merged, this many events of one handler may wait before the position of another handler."""


def declaration_of(host: AgentView, version: int) -> Declaration:
    """Return the declaration of an agent with checkpoints."""
    readers = tuple(
        Reader(
            full_name(spec.type),
            expand_topic(spec.topic, node=host.node, agent=host.name),
            spec.durable.replace("{agent}", host.name),
            spec.name,
        )
        for spec in host.behaviors.on
        if spec.durable and not spec.name.startswith(TURNS_OF)
    )
    kind = "singleton" if is_singleton(host.agent) else "checkpointed"
    return Declaration(kind=kind, version=version, readers=readers)


def named_readers(declaration: Declaration) -> Iterator[tuple[str, Reader]]:
    """Yield each reader with its name in `Progress.positions`."""
    count = Counter[str]()
    for reader in declaration.readers:
        consumer = reader.consumer
        count[consumer] += 1
        yield (consumer if count[consumer] == 1 else f"{consumer}#{count[consumer]}"), reader


def history_of(head: Head) -> History:
    """Return a checkpoint's history. If an earlier agentbus has saved it, its positions show a singleton's readers."""
    if history := head.lineage.history:  # A program may have converted the state with `Checkpoints`.
        return (*history[:-1], replace(history[-1], version=head.version))
    if head.progress is None:
        return (Declaration(kind="checkpointed", version=head.version),)
    readers: list[Reader] = []
    for name, position in sorted(head.progress.positions.items()):
        if position.filters:
            _, _, token, *topic = position.filters[0].split(".")
            if type_name(token) != RETURNED:
                durable = name.partition("#")[0].removesuffix(f"--{token}")
                readers.append(Reader(type_name(token), ALL if position.filters[1:] else ".".join(topic), durable))
    return (Declaration(kind="singleton", version=head.version, readers=tuple(readers)),)


async def stored_history(bucket: Bucket, agent: str) -> History:
    """Return the history of an agent's newest checkpoint. It is empty if there is no checkpoint."""
    heads: list[Head] = []
    for entry in await asyncio.gather(get_confirmed(bucket, f"{agent}.0"), get_confirmed(bucket, f"{agent}.1")):
        try:
            heads += [read_head(entry.value, "")] if entry else []
        except CheckpointInvalid:
            continue
    return history_of(max(heads, key=lambda head: head.number)) if heads else ()


class Succession:
    """Finds the positions from which a starting agent continues.

    Attributes:
        moved: Whether `positions` has given a position to another durable name or another kind of agent.
    """

    def __init__(self, host: AgentView, loaded: Head) -> None:
        self._host = host
        self._bus = host.port.bus
        self._stream = log_spec(self._bus.subjects.realm, StreamLimits()).name
        self._saved = {**loaded.lineage.inherited, **(loaded.progress.positions if loaded.progress else {})}
        self._handled = loaded.lineage.handled
        self._kind = history_of(loaded)[-1].kind
        self._settled_s = self._bus.loop.time() + SETTLE_S
        self.moved = False

    async def positions(
        self, starting: Declaration, comparison: Comparison, *, has_state: bool
    ) -> dict[str, StreamPosition]:
        """Return the positions by the names of `Progress.positions`. Raises `ReleaseRefused`, `StorageFailed`.

        Args:
            has_state: False if the conversion has dropped the state. A new durable name then rebuilds the state.
        """
        positions = dict(self._saved)
        self.moved = self._kind != starting.kind
        if self.moved and starting.kind == "singleton":
            positions |= await self._returned_letters()
        for name, new in named_readers(starting):
            found, earlier = comparison.predecessors.get(new, ((), starting))
            replaced = [old for old in dict.fromkeys(found) if has_state or old.durable == new.durable]
            if not replaced:
                continue
            position = self._saved_position(replaced[0])
            if (replaced, earlier.kind) != ([new], starting.kind):
                self.moved = True
                position = await self._merge([await self._move(old, earlier) for old in replaced], new)
                # Replay protection remembers events by durable name.
                position = replace(position, repetition=self._saved.get(name, position).repetition)
                self._host.log.info(
                    "a handler continues from its saved position", durable=new.durable, saved_as=replaced[0].durable
                )
            if position is not None:
                positions[name] = replace(position, filters=position.filters and self._filters(new))
        return positions

    def _filters(self, reader: Reader) -> tuple[str, ...]:
        return self._bus.subjects.durables(reader.type, reader.topic)

    def _saved_position(self, reader: Reader) -> StreamPosition | None:
        return position_of(self._saved, reader.consumer, self._filters(reader))

    async def _merge(self, positions: list[StreamPosition], new: Reader) -> StreamPosition:
        """Return the furthest position. The new reader's events that any of the positions lacks are open in it."""
        furthest = max(positions, key=lambda each: each.after)
        filters = self._filters(new)
        unfinished: dict[int, int] = {}
        for position in positions:
            behind = dict.fromkeys(await self._events_until(position, furthest.after, new), 1)
            for sequence, attempt in (position.open | behind).items():
                if position.filters == filters or not await self._is_outside(sequence, filters):
                    unfinished[sequence] = attempt
        return replace(furthest, open=unfinished)

    async def _is_outside(self, sequence: int, filters: tuple[str, ...]) -> bool:
        event = await self._bus.transport.after(self._stream, ">", sequence - 1)
        if event is None or event.sequence != sequence:  # The reader reports that the stream has dropped it.
            return False
        return not any(matches(pattern, event.subject) for pattern in filters)

    async def _events_until(self, position: StreamPosition, end: int, new: Reader) -> list[int]:
        transport = self._bus.transport
        sequences: list[int] = []
        for pattern in position.filters if position.after < end else ():
            after = position.after
            while (event := await transport.after(self._stream, pattern, after)) and event.sequence <= end:
                after = event.sequence
                sequences.append(after)
                if len(sequences) > MAX_BEHIND:
                    cause = f"{new.durable!r} replaces handlers that are more than {MAX_BEHIND:,} events apart"
                    remedy = "Run the previous release until it has no backlog, and start this release again."
                    raise Refusal(cause, remedy).error(self._host.name, transport.url)
        return sequences

    async def _move(self, old: Reader, earlier: Declaration) -> StreamPosition:
        position = replace(self._saved_position(old) or StreamPosition(), filters=self._filters(old))
        if earlier.kind == "checkpointed":
            position = await self._with_consumer(old.consumer, position)
        if position.after and not position.time_s:
            last = await self._bus.transport.after(self._stream, ">", position.after - 1)
            if last is not None and last.sequence == position.after:
                return replace(position, time_s=last.time_s)
        return position

    async def _returned_letters(self) -> Mapping[str, StreamPosition]:
        return {
            name: await self._with_consumer(name, position)
            for name, position in self._saved.items()
            if name.endswith("--returned")
        }

    async def _with_consumer(self, name: str, inherited: StreamPosition) -> StreamPosition:
        """Add the events that a consumer has handled to the position that it had inherited."""
        transport = self._bus.transport
        spec = ConsumerSpec(stream=self._stream, name=name, filters=inherited.filters)
        await asyncio.sleep(self._settled_s - self._bus.loop.time())
        handled = set(self._handled.get(name, ()))
        try:
            own = await consumer_progress(transport, spec, lambda each: each in handled or inherited.contains(each))
        except ConsumerHasGaps as error:
            raise ReleaseRefused(f"{self._host.name}: {error}{discard_hint(transport.url)}") from None
        if own.after >= inherited.after:
            return replace(own, filters=inherited.filters, repetition=inherited.repetition)
        unfinished = {each: attempt for each, attempt in inherited.open.items() if not own.contains(each)}
        return replace(inherited, open=unfinished)
