"""Find messages that a stopped server has, and that the other servers may have lost.

The other servers can agree with each other and still be wrong, for example after one script has removed the same file
on all of them. A temporary nats-server therefore opens a copy of each local stream, and its contents are compared with
the cluster's. The cluster has moved on meanwhile, so a message may be absent for a good reason. Limits, expiry times
and overwritten keys can be verified. A deletion cannot be distinguished from a loss, so the operator must decide.
"""

from __future__ import annotations

import asyncio
import errno
import shutil
from base64 import b64decode
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from functools import partial
from itertools import chain
from pathlib import Path

from ...errors import StorageFailed
from ...messaging._durable._retention import USUAL
from ...transports._stream_specs import is_missing_stream
from ...transports.embedded._store_check import _temporary_server  # pyright: ignore[reportPrivateUsage]
from ...transports.nats._jetstream import STREAM_MISSING, ApiError
from ...transports.nats._paging import list_subjects
from ...transports.nats._snapshots import Json, call, request
from ...transports.nats._stream_configuration import age_limit_s, is_trimmed, state_of
from ...transports.nats._transport import NatsTransport

RECORD_BYTES = 34
"""The maximum number of bytes that a stored message takes in addition to its subject, headers and payload."""
OPEN_S = 600.0
"""The time limit for opening a stream, which may include rebuilding its index."""
EXPIRY_S = 2.0
"""Seconds within which the servers remove an expired message, each by its own clock."""
TRIMMED_SHARE = USUAL.target / 2
"""A log that uses less of its size limit has not been trimmed for space. Trimming can remove more than it needs to."""
_RETENTION = ("max_age", "max_msgs_per_subject", "allow_msg_ttl", "compression")


class LastCopy(StorageFailed):
    """A store may hold the last copy of some messages."""


async def check_no_last_copy(cluster: NatsTransport, data: Path, streams: Sequence[Path]) -> None:
    """Raise `LastCopy` if the cluster lacks messages of these stream folders, and no limit explains that."""
    async with _temporary_server(data) as (local, copies):
        for stream in streams:
            await asyncio.to_thread(_copy_messages, stream, copies / stream.name)
            if missing := await _missing(cluster, local, stream.name):
                raise LastCopy(f"the other servers lack {missing} of stream {stream.name}, which this server has")
            await call(local, f"STREAM.DELETE.{stream.name}")


@asynccontextmanager
async def readable_copy(data: Path, stream: Path) -> AsyncGenerator[NatsTransport]:
    """Yield a connection to a temporary server that has the readable messages of a stream's folder."""
    async with _temporary_server(data) as (local, copies):
        await asyncio.to_thread(_copy_messages, stream, copies / stream.name)
        (copies / stream.name / "msgs/index.db").unlink(missing_ok=True)  # The index also counts damaged messages.
        await _open(local, stream.name, {})
        yield local


def _copy_messages(stream: Path, copy: Path) -> None:
    (copy / "msgs").mkdir(parents=True)
    for file in stream.glob("msgs/*"):
        if file.suffix == ".key":
            raise LastCopy(f"stream {stream.name} is encrypted, so it cannot be compared with the other servers")
        try:
            shutil.copyfile(file, copy / "msgs" / file.name)
        except OSError as error:
            if error.errno not in (errno.EIO, errno.EBADMSG):  # The part before a bad sector has been copied.
                raise


async def _open(local: NatsTransport, name: str, config: Json) -> Json:
    """Open the copy of a stream, and return its state."""
    settings = {"name": name} | {key: config[key] for key in _RETENTION if key in config}
    with suppress(ApiError):  # Some versions refuse the stream once, after they have cut a bad block off.
        return (await request(local, f"$JS.API.STREAM.CREATE.{name}", settings, timeout_s=OPEN_S))["state"]
    return (await request(local, f"$JS.API.STREAM.CREATE.{name}", settings, timeout_s=OPEN_S))["state"]


async def _missing(cluster: NatsTransport, local: NatsTransport, name: str) -> str:
    """Describe the local messages whose absence from the cluster has no explanation, or return an empty string."""
    try:
        theirs = await call(cluster, f"STREAM.INFO.{name}")
    except ApiError as error:
        if error.number != STREAM_MISSING:
            raise
        return "all messages" if (await _open(local, name, {}))["messages"] else ""
    own = await _open(local, name, theirs["config"])
    if not own["messages"]:
        return ""
    if own["last_seq"] > theirs["state"]["last_seq"]:
        return f"the messages after number {theirs['state']['last_seq']}"
    if is_trimmed(theirs["config"]):
        return await _missing_events(cluster, local, theirs, own)
    if theirs["config"]["max_msgs_per_subject"] > 0:
        return await _missing_keys(cluster, local, name)
    newest_dropped = min(own["last_seq"], theirs["state"]["first_seq"] - 1)
    deleted = await _deleted(local, name)
    while newest_dropped in deleted:
        newest_dropped -= 1
    if newest_dropped >= own["first_seq"] and not await _was_dropped(
        local, theirs, newest_dropped, cluster.max_payload
    ):
        return f"the messages {own['first_seq']} to {newest_dropped}"
    gaps = [each for each in await _deleted(cluster, name) - deleted if own["first_seq"] <= each <= own["last_seq"]]
    return f"{len(gaps)} of the messages from number {min(gaps)}" if gaps else ""


async def _missing_events(cluster: NatsTransport, local: NatsTransport, theirs: Json, own: Json) -> str:
    """Describe the absent events of a log that were too young to be trimmed, unless space may have been short."""
    name: str = theirs["config"]["name"]
    if not name.endswith("_log"):  # Payloads and the copied events of an outbox can be removed at any time.
        return ""
    states = [state_of(theirs), state_of({**theirs, "state": own})]
    try:  # Large events are also removed to make room for payloads.
        states.append(await cluster.stream_state(f"{name.removesuffix('log')}content"))
    except StorageFailed as error:
        if not is_missing_stream(error):
            raise
    if any(state.fullest[1] >= TRIMMED_SHARE for state in states):
        return ""
    deleted = await _deleted(local, name)
    absent = chain(
        sorted(await _deleted(cluster, name), reverse=True),
        range(min(own["last_seq"], theirs["state"]["first_seq"] - 1), own["first_seq"] - 1, -1),
    )
    newest = next((each for each in absent if own["first_seq"] <= each <= own["last_seq"] and each not in deleted), 0)
    if not newest or await _was_dropped(local, theirs, newest, cluster.max_payload):
        return ""
    return f"events up to number {newest}"


async def _was_dropped(local: NatsTransport, theirs: Json, sequence: int, max_payload: int) -> bool:
    """Return whether a limit explains that the cluster's stream starts after a local message."""
    config, state = theirs["config"], theirs["state"]
    size = max_payload  # of the last message that the cluster has dropped, unless that message is known
    try:
        message = (await call(local, f"STREAM.MSG.GET.{config['name']}", {"seq": sequence}))["message"]
    except ApiError:  # The message is damaged, or has just expired here too.
        if (await call(local, f"STREAM.INFO.{config['name']}"))["state"]["first_seq"] > sequence:
            return True
    else:
        age_s = (datetime.fromisoformat(theirs["ts"]) - datetime.fromisoformat(message["time"])).total_seconds()
        if 0 < age_limit_s(config) <= age_s + EXPIRY_S:
            return True
        if sequence == state["first_seq"] - 1:
            size = len(message["subject"].encode()) + sum(
                len(b64decode(message.get(key, ""))) for key in ("hdrs", "data")
            )
    is_full = 0 < config["max_bytes"] <= state["bytes"] + size + RECORD_BYTES
    return config["discard"] == "old" and (is_full or 0 < config["max_msgs"] <= state["messages"])


async def _deleted(transport: NatsTransport, name: str) -> set[int]:
    info = await call(transport, f"STREAM.INFO.{name}", {"deleted_details": True})
    return set(info["state"].get("deleted") or ())


async def _missing_keys(cluster: NatsTransport, local: NatsTransport, name: str) -> str:
    """Compare the number of values of each key, which neither a write nor a deletion marker lowers."""
    theirs = await _subjects(cluster, name)
    missing: list[str] = []
    for pause_s in (0.0, EXPIRY_S):
        await asyncio.sleep(pause_s)
        missing = [key for key, values in (await _subjects(local, name)).items() if theirs.get(key, 0) < values]
        if not missing:
            return ""
    return f"values of {len(missing)} keys (such as {min(missing)!r})"


async def _subjects(transport: NatsTransport, name: str) -> dict[str, int]:
    return await list_subjects(partial(call, transport, f"STREAM.INFO.{name}"), ">")
