"""Opens, lists, reads and deletes sessions, which are stored in the realm's bucket for agent state.

Users choose session names freely, but keys have a small alphabet, so a key contains a hash of the name.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from typing import get_args
from unicodedata import normalize

from ..._subjects import check_text
from ...agents._handler_context import Context
from ...errors import CheckpointInvalid, ConfigurationError, Conflict, SubjectError, Unauthorized
from ...messaging._bus import Bus
from ...messaging._site_placement import site_of
from ...runtime._model_and_tool_metrics import metered_turn
from ...storage import Bucket, Delete
from ...storage._store_access import get_confirmed
from ...transports._interface import Transport
from ...transports._stream_specs import default
from .._chat_types import Said
from ._codec import decode, decode_head
from ._history_store import FORGOTTEN_S, HistoryStore, read_rest, removed
from ._image_attachments import remove_everywhere, watch_removals
from ._model import Overflow, SessionInfo
from ._session import Session
from ._turn_lease import turn

LONGEST = 200
"""Maximum characters of a session name."""
PLACE = "sessions"
"""The token between the agent's name and the session's id."""


BUCKET = "checkpoints"
"""The bucket in which agents may write the keys under their own name."""
BUCKET_BYTES = default(256 << 20)
LIMIT = 256 << 10
"""The default size limit in bytes. It is about 64,000 tokens of English, half the context of many models."""
LARGEST = 16 << 20
"""The largest limit, in bytes."""
KEEP_S = 30 * 86400.0
"""Default seconds after which an unused session expires."""
ONCE_S = 3600.0
"""Seconds after which an unnamed session expires."""
LONGEST_S = 100 * 365 * 86400.0
NEVER = 1 << 62
"""A revision that no key has."""


@asynccontextmanager
async def session(
    ctx: Context, name: str, *, limit: int | None = None, overflow: Overflow = "summarize", keep_s: float = KEEP_S
) -> AsyncGenerator[Session, None]:
    """Open or create a conversation of this agent. Use this function with ``async with``.

    Other turns that open the same session wait until the ``async with`` block ends.

    Args:
        ctx: The context of the turn.
        name: The name of the session, which can be any string of up to 200 characters. Each agent has its own sessions.
            An empty name starts a new conversation, which expires after an hour.
        limit: The maximum size of the history in bytes, up to 16 MiB. The default is 256 KiB.
        overflow: What happens when the limit is reached or the model's context is full. ``"summarize"`` replaces the
            oldest turns with a summary, ``"drop_oldest"`` drops them, and ``"refuse"`` raises `SessionFull`.
        keep_s: The session expires when it has not been used for this many seconds.

    Raises:
        DeadlineExceeded: Another turn held the session until the requester's deadline.
        Unauthorized: The realm does not allow agents to store sessions.
        ConfigurationError: `name`, `limit` or `keep_s` is invalid.
        CheckpointInvalid: The stored data is damaged, or was written by a later release of agentbus.
        StorageFailed: The storage did not respond.
    """
    if not name:
        name, keep_s = f"{ctx.message_id} {ctx.rng.getrandbits(64):x}", ONCE_S
    name = check_session(name)
    limit = LIMIT if limit is None else limit
    if not 1 <= limit <= LARGEST:
        raise ConfigurationError(f"limit={limit} is invalid. Use 1 to {LARGEST} bytes")
    if overflow not in get_args(Overflow):
        raise ConfigurationError(
            f"overflow={overflow!r} is invalid. Use one of {', '.join(map(repr, get_args(Overflow)))}"
        )
    if not 1.0 <= keep_s <= LONGEST_S:
        raise ConfigurationError(f"keep_s={keep_s} is invalid. Use 1 to {LONGEST_S:.0f} seconds")
    bucket, key = await _opened(ctx), key_of(ctx.me, name)
    async with turn(ctx, bucket, f"{key}.turn", name) as me:
        archive = HistoryStore(bucket, key, name, me, keep_s=keep_s, clock=ctx.clock)
        found = Session(ctx, name, archive, limit=limit, overflow=overflow)
        await found.restore()
        try:
            with metered_turn(ctx, session=name):
                yield found
        finally:
            await found.turns.close()


async def list_sessions(transport: Transport, realm: str, agent: str = "*") -> tuple[SessionInfo, ...]:
    """Return the sessions of one agent or of all agents, most recently used first. Raises `StorageFailed`."""
    bucket = await _bucket(transport, realm)
    found: list[SessionInfo] = []
    for entry in await bucket.entries(f"{agent}.{PLACE}.*"):
        head = decode_head(entry.value, entry.key)
        owner, size = entry.key.partition(".")[0], head.kept + len(head.tail)
        found.append(SessionInfo(agent=owner, name=head.name, size=size, changed_s=head.changed_s))
    return tuple(sorted(found, key=lambda each: -each.changed_s))


async def read_session(transport: Transport, realm: str, agent: str, name: str) -> Sequence[Said] | None:
    """Return the messages of a session, oldest first, or None if it does not exist. A running turn is not disturbed.

    Raises:
        CheckpointInvalid: The stored data is damaged, or was written by a later release of agentbus.
        StorageFailed: The storage did not respond.
    """
    bucket, key, what = await _bucket(transport, realm), key_of(agent, check_session(name)), f"session {name!r}"
    while (entry := await get_confirmed(bucket, key)) is not None:
        head = decode_head(entry.value, what)
        try:
            rest = await read_rest(bucket, key, head, what)
        except CheckpointInvalid:
            now = await get_confirmed(bucket, key)
            if now is not None and now.revision == entry.revision:
                raise
            continue  # a turn has just rewritten the history
        return decode(b"".join(rest)[: head.kept] + head.tail, what)  # a turn may have extended the last segment
    return None


async def delete_session(transport: Transport, realm: str, agent: str, name: str) -> bool:
    """Delete a session and its attachments, and return whether the session existed.

    A turn that is still using the session gets the error `SessionLost`.

    Raises:
        Unauthorized: This node's identity is not enrolled for the agent's name, so the node may not write the agent's
            sessions.
        StorageFailed: The storage did not respond.
    """
    bucket, key = await _bucket(transport, realm), key_of(agent, check_session(name))
    while (entry := await get_confirmed(bucket, key)) is not None:
        head = decode_head(entry.value, f"session {name!r}")
        said: Sequence[Said] = ()
        with suppress(CheckpointInvalid):  # the images of a damaged session expire
            said = decode(b"".join([*await read_rest(bucket, key, head, name), head.tail]), name)
        try:
            await bucket.commit([*removed(key, head), Delete(key, entry.revision, ttl_s=FORGOTTEN_S)])
        except Conflict:  # a turn has just added to it
            continue
        await remove_everywhere(bucket, agent, said)
        return True
    return False


class _WritableBuckets(dict[str, Bucket]):
    """Caches the bucket for each agent of a node whose write permission has been checked."""

    def __init__(self, _: Bus) -> None:
        super().__init__()


async def _opened(ctx: Context) -> Bucket:
    opened = ctx._port().bus.shared(_WritableBuckets)  # pyright: ignore[reportPrivateUsage]
    if ctx.me not in opened:
        bucket = await _bucket(ctx.transport, ctx.realm)
        try:
            await bucket.update(f"{ctx.me}.{PLACE}", b"", NEVER)
        except Conflict:  # a conflict proves that the write was permitted
            pass
        except Unauthorized as error:
            raise Unauthorized(
                f"node {ctx.node!r} may not keep sessions of the agent {ctx.me!r}. Let agents write the keys "
                f"under their own names with `agentbus realm change DIR --bucket {BUCKET}`"
            ) from error
        await watch_removals(ctx, bucket)
        opened[ctx.me] = bucket
    return opened[ctx.me]


async def _bucket(transport: Transport, realm: str) -> Bucket:
    return await Bucket.open(transport, BUCKET, realm=realm, max_bytes=BUCKET_BYTES, site=site_of(transport))


def check_session(name: str) -> str:
    """Return the name in Unicode form NFC, because systems encode accented letters differently.

    Raises:
        SubjectError: The name is empty, has more than `LONGEST` characters, or contains a lone surrogate.
    """
    check_text(name, "session")
    name = normalize("NFC", name)
    if not 1 <= len(name) <= LONGEST:
        raise SubjectError(f"session {name[:40]!r} has {len(name)} characters. Use a name of 1 to {LONGEST} characters")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise SubjectError(f"session {name!r} is not valid Unicode, because it contains a lone surrogate") from None
    return name


def key_of(agent: str, name: str) -> str:
    """Return the key of an agent's session. `name` must come from `check_session`."""
    return f"{agent}.{PLACE}.{sha256(name.encode()).hexdigest()[:40]}"
