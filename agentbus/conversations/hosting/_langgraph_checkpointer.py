# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""A LangGraph checkpointer that stores its checkpoints in a session.

A turn holds its session exclusively, so the checkpointer reads the session once, works on LangGraph's own tables in
memory, and writes back. Because the checkpoints are part of the session, they share its size limit, its expiry and its
deletion. Only the latest checkpoint of the graph, and of each subgraph that still matters, is stored.

The graph's messages become the messages of the session, so that the oldest turns can be dropped. The other fields of
the state become the session's state, and everything else goes into its progress. A session without progress, such as a
client's history, starts a new checkpoint.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any, cast

from langchain_core.messages import BaseMessage, ToolMessage, convert_to_messages, messages_from_dict
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import ChannelVersions, Checkpoint, CheckpointMetadata, CheckpointTuple, empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.checkpoint.serde.types import _DeltaSnapshot, _TranscriptRef

from .._chat_types import Said, bytes_of, shared
from ._history import BLOB_DISCOUNT, NativeHistory, StoredMessage, encodings
from ._langchain_messages import FORMAT

IN_MEMORY = JsonPlusSerializer(pickle_fallback=False, allowed_msgpack_modules=True)
"""Copies the values of a running turn. It never reads bytes from the storage."""


class SessionCheckpointer(InMemorySaver):
    """The checkpointer of one turn.

    Args:
        history: The session's history.
        serializer: Reads and writes stored values. It creates only the allowed classes.
        fields: The names of the fields of the graph's state.
        after_write: Is awaited after each write of LangGraph, and calls `store` if the write must survive a crash.

    Attributes:
        unseen: The client's messages that `load` has left for the input of the next run.
    """

    def __init__(
        self,
        history: NativeHistory,
        serializer: JsonPlusSerializer,
        fields: Collection[str],
        after_write: Callable[[], Awaitable[None]],
    ) -> None:
        super().__init__(serde=IN_MEMORY)
        self.unseen: Sequence[Said] = ()
        self._history = history
        self._thread = history.session.name
        self._serializer = serializer
        self._fields = fields
        self._after_write = after_write
        self._storing = asyncio.Lock()

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        given = config.get("configurable", {})  # its other values would be stored as metadata, and may be secrets
        place = _place(given["thread_id"], given.get("checkpoint_ns", ""), given.get("checkpoint_id"))
        return super().put(place, checkpoint, metadata, new_versions)

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        written = self.put(config, checkpoint, metadata, new_versions)
        await self._after_write()
        return written

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        self.put_writes(config, writes, task_id, task_path)
        await self._after_write()

    async def adelete_thread(self, thread_id: str) -> None:
        self.delete_thread(thread_id)
        await self._after_write()

    def load(self, messages: list[Any], state: Any) -> None:
        """Restore the checkpoints from what `NativeHistory.read` has returned."""
        values = self._decode_state(state) if state else {}
        stored, unseen = self._history.progress.get("checkpoints"), self._history.unseen
        if stored and unseen:  # the checkpoint may be paused, or have calls that need their results first
            messages, self.unseen = messages[: -len(unseen)], unseen
        if messages and "messages" in self._fields:
            values["messages"] = [self._loaded(each) for each in messages]
        records: list[dict[str, Any]] = self._decode(stored) if stored else []
        if values and not records:
            metadata: Any = {"source": "update", "step": 0, "parents": {}}
            records = [_record(CheckpointTuple(_place(self._thread, ""), empty_checkpoint(), metadata))]
        if root := self._root(records):
            root["checkpoint"]["channel_values"] |= values
            versions = root["checkpoint"]["channel_versions"]
            versions |= {name: self.get_next_version(None, None) for name in values.keys() - versions.keys()}
        for record in records:
            checkpoint, parent = record["checkpoint"], _place(record["thread"], record["namespace"], record["parent"])
            place = self.put(parent, checkpoint, record["metadata"], checkpoint["channel_versions"])
            for number, (task, writes) in enumerate(groupby(record["writes"], lambda write: write[0])):
                self.put_writes(place, [(channel, value) for _, channel, value in writes], task, f"{number:06}")

    async def store(self, *, without: Collection[str] = ()) -> None:
        """Write the checkpoints to the session, except for the fields in `without`. Raises `SessionFull`."""
        async with self._storing:
            records = [_record(self._resolved(each)) for each in self._kept()]
            values: dict[str, Any] = {}
            if root := self._root(records):
                channels = root["checkpoint"]["channel_values"]
                values = {name: channels.pop(name) for name in self._fields if name in channels}
            values = {name: value for name, value in values.items() if name not in without}
            messages = messages_in(values)
            originals: Sequence[Any] = values.pop("messages") if messages else ()
            history, limit = self._history, self._history.limit
            history.progress["checkpoints"] = self._encode(records)
            while len(str(history.progress["checkpoints"])) - self._image_bytes() > limit // 2:
                if history.session.overflow == "refuse" or not _drop_old_turns(records):
                    break
                history.progress["checkpoints"] = self._encode(records)
            shorter = _with_shorter_results(messages, limit // 2, history.large)
            stored = list(map(self._stored, originals, messages, shorter, strict=False))
            await history.store(stored, self._encode_state(values) if values else None, strict=True)

    def _stored(self, original: Any, message: BaseMessage, shorter: BaseMessage) -> StoredMessage:
        """Store a message as JSON. The serializer keeps an artifact, and an item that is not a LangChain message."""
        if isinstance(original, BaseMessage):
            if (artifact := getattr(shorter, "artifact", None)) is None:
                value = FORMAT.dump(shorter)
            else:
                value = FORMAT.dump(shorter.model_copy(update={"artifact": None})) | {
                    "artifact": self._encode(artifact)
                }
        else:
            is_cut = shorter is not message and isinstance(original, dict)
            item = cast("Any", {**original, "content": shorter.content} if is_cut else original)
            value = {"original": self._encode(item)}
        return StoredMessage(value, FORMAT.view(shorter))

    def _loaded(self, value: dict[str, Any]) -> Any:
        if "original" in value:
            return self._decode(value["original"])
        (message,) = messages_from_dict([value])
        return (
            message.model_copy(update={"artifact": self._decode(value["artifact"])}) if "artifact" in value else message
        )

    def _root(self, records: Sequence[dict[str, Any]]) -> dict[str, Any] | None:
        own = [each for each in records if (each["thread"], each["namespace"]) == (self._thread, "")]
        return own[-1] if own else None

    def _kept(self) -> Iterator[CheckpointTuple]:
        """Yield the checkpoints that the graph can still read, parents first."""
        for thread, namespaces in list(self.storage.items()):
            current = max(namespaces.get("", ()), default="")
            for namespace in list(namespaces):
                if (latest := self.get_tuple(_place(thread, namespace))) is None:
                    continue
                # A subgraph that keeps no state between calls has the id of its task in its namespace.
                if ":" in namespace and latest.metadata.get("parents", {}).get("") != current:
                    continue
                counters = latest.metadata.get("counters_since_delta_snapshot", {}).values()
                chain = [latest]  # a `DeltaChannel` is rebuilt from the writes of earlier checkpoints
                for _ in range(max((steps for updates, steps in counters if updates), default=0)):
                    if chain[0].parent_config and (parent := self.get_tuple(chain[0].parent_config)):
                        chain.insert(0, parent)
                yield from chain

    def _resolved(self, saved: CheckpointTuple) -> CheckpointTuple:
        """Replace the references in a checkpoint by plain values."""
        values = saved.checkpoint["channel_values"]
        for name, value in values.items():
            if isinstance(value, _TranscriptRef):
                values[name] = [each.value for each in self.get_transcript(config=saved.config, ref=value).entries]
            elif isinstance(value, _DeltaSnapshot):
                values[name] = value.value
        return saved

    def _encode_state(self, values: dict[str, Any]) -> Any:
        """Serialize the fields of a very large state separately, so that branches share the unchanged fields."""
        whole = self._encode(values)
        if sum(map(len, whole[1::2])) <= self._history.limit:
            return whole
        return {name: self._encode(value) for name, value in values.items()}

    def _decode_state(self, state: list[str] | dict[str, list[str]]) -> dict[str, Any]:
        if isinstance(state, list):
            return self._decode(state)
        return {name: self._decode(value) for name, value in state.items()}

    def _encode(self, value: object) -> list[str]:
        """Serialize a value. The data of each image is a separate string, so that the history can store it outside."""
        kind, data = self._serializer.dumps_typed(value)
        pieces, images = [data], self._history.state_images
        for image in {text.encode() for each in images for _, text in encodings(each) if len(text) > 256}:
            pieces = [part for at, piece in enumerate(pieces) for part in ([piece] if at % 2 else _split(piece, image))]
        return [kind, *((piece if at % 2 else b64encode(piece)).decode() for at, piece in enumerate(pieces))]

    def _decode(self, stored: list[str]) -> Any:
        data = b"".join(piece.encode() if at % 2 else b64decode(piece) for at, piece in enumerate(stored[1:]))
        return self._serializer.loads_typed((stored[0], data))

    def _image_bytes(self) -> int:
        return sum(map(len, self._history.progress["checkpoints"][2::2]))


def messages_in(values: Any) -> list[BaseMessage]:
    """Return the chat messages of a state, or nothing if its field ``messages`` holds something else."""
    with suppress(AttributeError, KeyError, NotImplementedError, TypeError, ValueError):
        if isinstance(values["messages"], list | tuple):
            return convert_to_messages(values["messages"])
    return []


def _place(thread: str, namespace: str, checkpoint: str | None = None) -> RunnableConfig:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": checkpoint}}


def _record(saved: CheckpointTuple) -> dict[str, Any]:
    place = saved.config.get("configurable", {})
    return {
        "thread": place["thread_id"],
        "namespace": place["checkpoint_ns"],
        "parent": (saved.parent_config or {}).get("configurable", {}).get("checkpoint_id"),
        "checkpoint": saved.checkpoint,
        "metadata": saved.metadata,
        "writes": saved.pending_writes or [],
    }


def _split(data: bytes, separator: bytes) -> list[bytes]:
    return [part for piece in data.split(separator) for part in (separator, piece)][1:]


def _drop_old_turns(records: Sequence[dict[str, Any]]) -> bool:
    """Drop the older half of the turns of each subgraph, and return whether there were any."""
    dropped = False
    for values in (each["checkpoint"]["channel_values"] for each in records if each["namespace"]):
        messages = messages_in(values)
        starts = [position for position, each in enumerate(messages) if each.type == "human"]
        if len(starts) > 1:
            first, dropped = starts[len(starts) // 2], True
            values["messages"] = [
                values["messages"][at] for at, each in enumerate(messages) if at >= first or each.type == "system"
            ]
    return dropped


def _with_shorter_results(messages: list[BaseMessage], room: int, large: int) -> list[BaseMessage]:
    """Truncate the tool results of the latest turn if they exceed `room` bytes, because that turn is never dropped."""
    last = max((position for position, each in enumerate(messages) if each.type == "human"), default=0)
    results = {at: str(each.text) for at, each in enumerate(messages) if at > last and isinstance(each, ToolMessage)}
    outside = {at: text for at, text in results.items() if bytes_of(text) > large}
    inside = {at: text for at, text in results.items() if at not in outside}
    texts = dict(zip(inside, shared(list(inside.values()), room), strict=True))
    texts |= zip(outside, shared(list(outside.values()), room * BLOB_DISCOUNT // 2), strict=True)
    return [
        FORMAT.with_text(each, texts[at]) if texts.get(at) != results.get(at) else each
        for at, each in enumerate(messages)
    ]
