"""Opens sessions, lists them and deletes them. They are in the bucket that each realm has for its agents' states."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from typing import get_args
from unicodedata import normalize

from ..._subjects import check_text
from ...agents._context import Context
from ...errors import CheckpointInvalid, ConfigurationError, Conflict, SubjectError, Unauthorized
from ...messaging._bus import Bus
from ...storage import Bucket, Delete
from ...transports._interface import Transport
from ...transports._stream_specs import default
from .._chat_values import Said
from ._attachments import remove_everywhere, watch_removals
from ._codec import decode, decode_head
from ._history_store import FORGOTTEN_S, Archive, read_rest, removed
from ._model import Overflow, SessionInfo
from ._session import Session
from ._turn_lease import turn

LONGEST = 200
"""Characters of a session's name."""
PLACE = "sessions"
"""The token between the agent's name and the session's id."""


BUCKET = "checkpoints"
"""The bucket, in which agents may write the keys below their own name."""
BUCKET_BYTES = default(256 << 20)
TIMEOUT_S = 15.0
"""Seconds that the storage has for an operation: more than the election of a new leader takes."""
LIMIT = 256 << 10
"""The default size of a session, in bytes: about 64,000 tokens of English, half of what many models take."""
LARGEST = 16 << 20
"""The largest limit, in bytes."""
KEEP_S = 30 * 86400.0
"""Seconds after which a session that nobody uses ends, unless it says otherwise: 30 days."""
ONCE_S = 3600.0
"""Seconds after which a session without a name ends."""
LONGEST_S = 100 * 365 * 86400.0
NEVER = 1 << 62
"""A revision that no key has."""


@asynccontextmanager
async def session(
    ctx: Context, name: str, *, limit: int | None = None, overflow: Overflow = "summarize", keep_s: float = KEEP_S
) -> AsyncGenerator[Session, None]:
    """Continues a conversation of this agent, or begins it. Other turns of it wait until this one leaves the block.

    Args:
        ctx: of the turn.
        name: any text of up to 200 characters. Each agent has sessions of its own. Empty: a new conversation, which
            ends after an hour.
        limit: bytes of its history, up to 16 MiB. By default 256 KiB.
        overflow: what happens at the limit, and when the model's context is full. ``"summarize"``: a summary replaces
            the oldest turns. ``"drop_oldest"``: they are dropped. ``"refuse"``: `SessionFull` is raised.
        keep_s: seconds after its last use at which the session ends.

    Raises:
        DeadlineExceeded: another turn of the session went on until the requester's deadline.
        Unauthorized: the realm does not let agents keep sessions.
        ConfigurationError: a name, limit or time that is not allowed.
        CheckpointInvalid: what is stored is damaged, or of a later release.
        StorageFailed: the storage did not answer.
    """
    if not name:
        name, keep_s = f"{ctx.message_id} {ctx.rng.getrandbits(64):x}", ONCE_S
    name = check_session(name)
    limit = LIMIT if limit is None else limit
    if not 1 <= limit <= LARGEST:
        raise ConfigurationError(f"limit={limit}: a session has 1 to {LARGEST} bytes")
    if overflow not in get_args(Overflow):
        raise ConfigurationError(f"overflow={overflow!r}: write one of {', '.join(map(repr, get_args(Overflow)))}")
    if not 1.0 <= keep_s <= LONGEST_S:
        raise ConfigurationError(f"keep_s={keep_s}: write seconds, from 1 to {LONGEST_S:.0f}")
    bucket, key = await _opened(ctx), key_of(ctx.me, name)
    async with turn(ctx, bucket, f"{key}.turn", name) as me:
        archive = Archive(bucket, key, name, me, keep_s=keep_s, clock=ctx.clock)
        found = Session(ctx, name, archive, limit=limit, overflow=overflow)
        await found.restore()
        try:
            yield found
        finally:
            await found.turns.close()


async def list_sessions(transport: Transport, realm: str, agent: str = "*") -> tuple[SessionInfo, ...]:
    """The sessions of an agent, or of all agents, the one that was used last first. Raises `StorageFailed`."""
    bucket = await _bucket(transport, realm)
    found: list[SessionInfo] = []
    for entry in await bucket.entries(f"{agent}.{PLACE}.*"):
        head = decode_head(entry.value, entry.key)
        owner, size = entry.key.partition(".")[0], head.kept + len(head.tail)
        found.append(SessionInfo(agent=owner, name=head.name, size=size, changed_s=head.changed_s))
    return tuple(sorted(found, key=lambda each: -each.changed_s))


async def read_session(transport: Transport, realm: str, agent: str, name: str) -> Sequence[Said] | None:
    """What was said in a session, the oldest first; None if there is none. A turn that uses it goes on.

    Raises:
        CheckpointInvalid: what is stored is damaged, or of a later release.
        StorageFailed: the storage did not answer.
    """
    bucket, key, what = await _bucket(transport, realm), key_of(agent, check_session(name)), f"session {name!r}"
    while (entry := await bucket.get(key)) is not None:
        head = decode_head(entry.value, what)
        try:
            rest = await read_rest(bucket, key, head, what)
        except CheckpointInvalid:
            now = await bucket.get(key)
            if now is not None and now.revision == entry.revision:
                raise
            continue  # a turn has just written it anew
        return decode(b"".join([*rest, head.tail]), what)
    return None


async def delete_session(transport: Transport, realm: str, agent: str, name: str) -> bool:
    """Deletes a session and its attachments; returns whether there was one. A turn that uses it gets `SessionLost`.

    Raises:
        Unauthorized: only nodes that are enrolled for the agent's name may do that.
        StorageFailed: the storage did not answer.
    """
    bucket, key = await _bucket(transport, realm), key_of(agent, check_session(name))
    while (entry := await bucket.get(key)) is not None:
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


class _Opened(dict[str, Bucket]):
    """The bucket, for each agent of a node that may write there."""

    def __init__(self, _: Bus) -> None:
        super().__init__()


async def _opened(ctx: Context) -> Bucket:
    opened = ctx._port().bus.shared(_Opened)  # pyright: ignore[reportPrivateUsage]
    if ctx.me not in opened:
        bucket = await _bucket(ctx.transport, ctx.realm)
        try:
            await bucket.update(f"{ctx.me}.{PLACE}", b"", NEVER)
        except Conflict:  # so it may write
            pass
        except Unauthorized as error:
            raise Unauthorized(
                f"node {ctx.node!r} may not keep sessions of the agent {ctx.me!r}: let agents write the keys below"
                f" their own names, by `agentbus realm change DIR --bucket {BUCKET}`"
            ) from error
        await watch_removals(ctx, bucket)
        opened[ctx.me] = bucket
    return opened[ctx.me]


async def _bucket(transport: Transport, realm: str) -> Bucket:
    return await Bucket.open(transport, BUCKET, realm=realm, max_bytes=BUCKET_BYTES, timeout_s=TIMEOUT_S)


def check_session(name: str) -> str:
    """The name with its accents in one form (NFC): systems write the same letter differently.

    Raises:
        SubjectError: it is empty, has more than `LONGEST` characters, or half a character.
    """
    check_text(name, "session")
    name = normalize("NFC", name)
    if not 1 <= len(name) <= LONGEST:
        raise SubjectError(f"session {name[:40]!r} has {len(name)} characters: a session's name has 1 to {LONGEST}")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise SubjectError(f"session {name!r} is not valid Unicode: it has half a character") from None
    return name


def key_of(agent: str, name: str) -> str:
    """The key of an agent's session, by its name as `check_session` returns it. Different names have different keys."""
    return f"{agent}.{PLACE}.{sha256(name.encode()).hexdigest()[:40]}"
