"""Implements `StreamSizing` for JetStream.

Only the system account can read how much storage a server has left. But the server checks the storage before it
checks most other parts of a request. `has_room_for` therefore sends a request that must fail, and checks the error.

An update replaces all settings and has no precondition. Each update is therefore made from a fresh read, and is not
retried later, when it could undo somebody else's change.
"""

from __future__ import annotations

import asyncio
from typing import Any

from .._stream_size import CHOSEN_KEY, GROWN_KEY, StreamSize
from ._jetstream import FIRST_TRY_S, STREAM_MISSING, ApiError, JetStream
from ._stream_configuration import spec_of, with_lent_room

READ_S = 3.0
_NO_PLACEMENT, _NOT_CLUSTERED = 10005, 10074
_NO_ROOM = (10002, 10047, 10113, 10122)
"""The account or the server has too little storage, or the account restricts the size of each stream."""


class JetStreamSizing:
    """The size limit of the stream `name`, whose default starts at `initial`."""

    def __init__(self, jetstream: JetStream, name: str, initial: int) -> None:
        self._jetstream = jetstream
        self._name = name
        self._initial = initial

    async def read(self) -> StreamSize | None:
        """See `StreamSizing`."""
        try:
            info = await self._call("INFO", {})
        except ApiError as error:
            if error.number == STREAM_MISSING:
                return None
            raise
        return StreamSize(info["state"]["bytes"], info["config"]["max_bytes"], self._is_default(info["config"]))

    async def has_room_for(self, limit: int) -> bool:
        """See `StreamSizing`."""
        config = await self._config()
        nowhere = {"placement": {"tags": ["agentbus-no-server"]}, "num_replicas": max(2, config["num_replicas"])}
        refusal = await self._refusal("UPDATE", {**config, **nowhere, "max_bytes": limit})
        if refusal == _NOT_CLUSTERED:  # A single server checks the room for a second stream before it checks the name.
            refusal = await self._refusal("CREATE", {**config, "max_bytes": limit - config["max_bytes"]})
        return refusal not in _NO_ROOM

    async def raise_default(self, limit: int) -> None:
        """See `StreamSizing`."""
        config = await self._config()
        if self._is_default(config) and config["max_bytes"] < limit:
            await self._update({**config, "max_bytes": limit}, GROWN_KEY)

    async def lend(self, lent: float) -> None:
        """See `lend_room`."""
        config = await self._config()
        if spec_of(config).lent < lent:
            await self._call("UPDATE", with_lent_room(config, lent), FIRST_TRY_S)

    async def record_choice(self) -> None:
        """See `StreamSizing`."""
        await self._update(await self._config(), CHOSEN_KEY)

    def _is_default(self, config: dict[str, Any]) -> bool:
        """A stored limit that is neither the initial one nor recorded as grown is the user's choice."""
        metadata: dict[str, str] = config.get("metadata", {})
        return CHOSEN_KEY not in metadata and str(config["max_bytes"]) == metadata.get(GROWN_KEY, str(self._initial))

    async def _config(self) -> dict[str, Any]:
        return (await self._call("INFO", {}))["config"]

    async def _update(self, config: dict[str, Any], key: str) -> None:
        metadata = {**config.get("metadata", {}), key: str(config["max_bytes"])}
        await self._call("UPDATE", {**config, "metadata": metadata}, FIRST_TRY_S)

    async def _refusal(self, verb: str, config: dict[str, Any]) -> int:
        try:
            await self._call(verb, config)
        except ApiError as error:
            return error.number
        return 0

    async def _call(self, verb: str, request: dict[str, Any], timeout_s: float = READ_S) -> dict[str, Any]:
        what = f"the size limit of stream {self._name!r} could not be {'read' if verb == 'INFO' else 'changed'}"
        deadline = asyncio.get_running_loop().time() + timeout_s
        call = f"STREAM.{verb}.{self._name}"
        return await self._jetstream.api_if_permitted(call, request, what, deadline, final=(_NO_PLACEMENT,))
