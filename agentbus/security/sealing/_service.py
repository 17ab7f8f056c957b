"""The agents `GroupKeeper`, one for each group, and `GroupMember`, one on each node that takes part."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import ClassVar

from google.protobuf.message import Message

from ..._support._subjects import check_name
from ...agents._agent import Agent
from ...agents._decorators import every, on, on_start
from ...agents._handler_context import Context
from ...agents._supervision import Supervision
from ...errors import ConfigurationError, DeadlineExceeded, NotConnected, Unauthorized
from .._nkeys import KEY_BYTES, KeyPair, key_of, public_nkey
from ._codec import GroupEpoch, GroupKeyRequest, Sealed
from ._group_encryption import (
    announced,
    context_of,
    handed,
    seal_for_group,
    sealed_key,
    taken,
    unseal_in_group,
    unsealed_key,
)
from ._machine import GroupConfig, GroupKeys, KeyRing
from ._model import Asked, Effect, Epoch, Hand, Learned, LeftOut, Members, Refusal, Tick

NONCE_BYTES = 16
AT_ONCE = 16
"""The number of keys that are encrypted in one loop iteration."""
RESUME = Supervision(on_failure="resume")


class GroupKeeper(Agent):
    """Manages a group's key, and rotates it whenever a member joins or leaves.

    The keeper signs the member list with each key, so unlisted senders are refused, and removed members are informed.
    While the keeper is down, the group continues with its current key, and no member can join or leave.

    The keeper knows the key, and encrypts it separately for every member, so groups suit teams and not large audiences.

    Each start creates a key that is numbered with the time, so members refuse it if the clock was set back.

    Args:
        pair: Signs the group's keys.
        members: The initial members, as public NKEYs.

    Raises:
        ConfigurationError: A name or a key is not valid, or there are too many members.
    """

    __agentbus_singleton__ = "each copy would create a different group key"
    version = "1.0.0"
    supervision: ClassVar[Supervision] = RESUME

    def __init__(
        self, group: str, pair: KeyPair, members: Collection[str] = (), *, config: GroupConfig | None = None
    ) -> None:
        self.group = check_name(group, "group")
        self.config = config or GroupConfig()
        self._pair = pair
        self._wanted = self._checked(members)
        self._keys: GroupKeys | None = None
        self._ctx: Context | None = None
        self._announced_s = 0.0

    async def set_members(self, members: Collection[str]) -> None:
        """Set the members, as public NKEYs. A change creates a new key.

        Raises:
            ConfigurationError: A key is not valid, or there are too many members. Nothing has changed.
            NotConnected: The new key could not be sent; members that ask get it.
        """
        self._wanted = self._checked(members)
        if self._keys is not None and self._ctx is not None:
            await self._hand(self._keys.handle(Members(self._wanted), self._ctx.now()), self._ctx)

    @property
    def epoch(self) -> int | None:
        """The number of the current epoch; None before the agent has started."""
        return self._keys.epoch.number if self._keys is not None and self._keys.epoch is not None else None

    @on_start
    async def begin(self, ctx: Context) -> None:
        """Makes a new key at each start."""
        self._ctx = ctx
        first = int(ctx.clock() * 1e6)
        self._keys = GroupKeys(self.group, first=first, new_key=lambda: os.urandom(KEY_BYTES), config=self.config)
        with suppress(NotConnected):  # Members will request the key.
            await self._hand(self._keys.handle(Members(self._wanted), ctx.now()), ctx)

    @every(0.5)
    async def tell(self, ctx: Context) -> None:
        """Announces the current epoch, for members that were away when it began."""
        if self._keys is None or self._keys.epoch is None or ctx.now() - self._announced_s < self.config.tell_s:
            return
        with suppress(NotConnected):
            await self._hand([Hand(self._keys.epoch, frozenset())], ctx)

    @on(GroupKeyRequest, mailbox=1024, overflow="drop_oldest")
    async def be_asked(self, request: GroupKeyRequest, ctx: Context) -> None:
        """Answer a key request. Members receive the key, and others receive only the list of members."""
        if self._keys is None or request.group != self.group:
            return
        effects = self._keys.handle(Asked(request.member), ctx.now())
        if isinstance(effects[0], Refusal) and self._keys.epoch is not None:
            effects = [Hand(self._keys.epoch, frozenset())]
        await self._hand(effects, ctx, request.nonce)

    def _checked(self, members: Collection[str]) -> frozenset[bytes]:
        if isinstance(members, str):
            raise ConfigurationError("members: give a list of public NKEYs, not a single string")
        keys = frozenset(key_of(member) for member in members)
        if len(keys) > self.config.members:
            allowed = f"{self.config.members} are allowed: GroupConfig(members=...)"
            raise ConfigurationError(f"group {self.group!r}: {len(keys)} members, {allowed}")
        return keys

    async def _hand(self, effects: Sequence[Effect], ctx: Context, nonce: bytes = b"") -> None:
        for effect in effects:
            if isinstance(effect, Hand):
                context, keys = context_of(effect.epoch, self._pair, nonce), list[Sealed]()
                for member in sorted(effect.to):
                    keys.append(handed(effect.epoch, self._pair, member, context))
                    if not len(keys) % AT_ONCE:
                        await asyncio.sleep(0)  # Let other tasks run.
                announcement = announced(effect.epoch, self._pair, keys, nonce)
                await (self._ctx or ctx).publish(announcement, topic=self.group)
                if not nonce:
                    self._announced_s = ctx.now()


class GroupMember(Agent):
    """Receives a group's key from the keeper, and uses the key to encrypt and decrypt messages.

    The keeper must list `pair`. Messages are also signed, because the group's key does not identify a member. See
    docs/guides/encryption.md#groups.

    A missing key is requested in the background, at the start and when a message or the keeper shows a newer epoch.
    Meanwhile, `unseal` raises `Unauthorized`, so durable events are redelivered, but senders must repeat live messages.

    ``content.put(..., group=)`` needs this agent on its node. Each call encrypts a new random key for each of at most
    about 5,900 members.

    * To read with ``open``, ``save`` or ``agentbus content get --identity FILE``, members need only their identity.
      After ``agentbus identity rotate``, keep the old file to read older content.
    * A former member can still read the content until you remove it from every store. For a later member, add it again.
    * Each piece of 1 MiB is encrypted with ChaCha20-Poly1305, together with its number and a flag for the last piece.
      Reading raises `ContentInvalid` if a piece was changed, moved, repeated or removed.
    * File sizes, the names and links in a folder, the group's name, and the public keys of the members and of the
      adding node stay visible. To hide file names, add an archive.
    * The address is a hash of the encrypted bytes, so adding the same file twice gives two addresses.
    * Anyone who knows the members' public keys can encrypt content for them. To prove that content comes from you, send
      its address in a signed message.

    Args:
        keeper: The public NKEY of the group's keeper.
        config: The settings; they should be the same for the whole group.
    """

    __agentbus_singleton__ = "only one copy would receive the group key"
    version = "1.0.0"
    supervision: ClassVar[Supervision] = RESUME

    def __init__(self, group: str, pair: KeyPair, keeper: str, *, config: GroupConfig | None = None) -> None:
        self.group = check_name(group, "group")
        self.config = config or GroupConfig()
        self._pair = pair
        self._keeper = key_of(keeper)
        self._ring = KeyRing(group, self.config)
        self._ctx: Context | None = None
        self._asked_s = float("-inf")
        self._nonce = os.urandom(NONCE_BYTES)
        self._wanting = False
        self._news = asyncio.Event()

    # -- for other agents of this node ---------------------------------------------------------------------------------

    def seal(self, message: Message, *, context: str = "") -> Sealed:
        """Encrypts a message for the group's current members.

        Raises:
            Unauthorized: This node is not a member, or is not `ready`.
        """
        return seal_for_group(message, epoch=self._current(), sender=self._pair, context=context)

    def _current(self) -> Epoch:
        epoch = self._ring.current
        if epoch is None:
            why = (
                "it was left out of the group"
                if self._ring.out
                else "the key has not arrived yet. Use await ready() first."
            )
            raise Unauthorized(f"{self._pair.public} can't seal for group {self.group!r}: {why}")
        return epoch

    def unseal[M: Message](self, sealed: Sealed, kind: type[M], *, context: str = "") -> M:
        """Like `unseal_in_group`, with the key of the message's epoch.

        Raises:
            Unauthorized: The message is invalid or is for another group, or its epoch has expired or is unknown. For a
                newer epoch, try again later.
        """
        if sealed.group != self.group:
            raise Unauthorized(f"a {sealed.type} that is not sealed for group {self.group!r}")
        epoch = self._ring.get(sealed.epoch, self._now())
        if epoch is None:
            current = self._ring.current
            self._wanting = current is None or sealed.epoch > current.number
            if self._ring.out:
                raise Unauthorized(f"a {sealed.type} for group {self.group!r}: this node is no longer a member")
            when = "not known yet" if self._wanting else "over"
            raise Unauthorized(f"a {sealed.type} for group {self.group!r}: its epoch {sealed.epoch} is {when}")
        return unseal_in_group(sealed, kind, epoch, context=context)

    def seal_content_key(self, key: bytes) -> bytes:
        """Encrypt the key of stored content for the current members. Raises the same errors as `seal`."""
        return sealed_key(key, epoch=self._current(), sender=self._pair)

    def unseal_content_key(self, group: str, sealed: bytes) -> bytes | None:
        """Decrypt a content key that was encrypted for a group.

        Returns None if this key pair was not a member at that time. Raises `Unauthorized` if the data was altered.
        """
        return unsealed_key(sealed, group=group, pair=self._pair)

    async def ready(self, *, timeout_s: float = 5.0) -> int:
        """Waits for the group's key; returns the number of its epoch. Raises `DeadlineExceeded`."""
        try:
            async with asyncio.timeout(timeout_s):
                while self._ring.current is None:
                    self._news.clear()
                    await self._news.wait()
                return self._ring.current.number
        except TimeoutError:
            text = f"{self._pair.public} was given no key of group {self.group!r} within {timeout_s:g} s"
            raise DeadlineExceeded(text) from None

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def begin(self, ctx: Context) -> None:
        """Start requesting the group's key."""
        self._ctx = ctx
        self._wanting = True

    @every(0.1, immediately=True)
    async def look(self, ctx: Context) -> None:
        """Asks for a missing key, and forgets old ones."""
        self._ring.handle(Tick(), ctx.now())
        if self._wanting and ctx.now() - self._asked_s >= self.config.ask_s:
            self._asked_s = ctx.now()
            request = GroupKeyRequest(group=self.group, member=self._pair.key, nonce=self._nonce)
            with suppress(NotConnected):  # The next poll asks again.
                await ctx.publish(request, topic=self.group)

    @on(GroupEpoch, mailbox=64, overflow="drop_oldest")
    async def hear(self, told: GroupEpoch, ctx: Context) -> None:
        """Takes a key from the keeper. Raises `Unauthorized` if the keeper has not signed it."""
        # A starting member accepts only the reply to its own request, because a replayed message could give it an old
        # key that former members still have.
        if told.group != self.group:
            return
        epoch = taken(told, self._keeper, self._pair, self.config.members)
        if not self._ring.begun and told.nonce != self._nonce:
            self._wanting = True  # This could be an old replay, so the first key must answer our own request.
        elif epoch is not None:
            for refusal in self._ring.handle(Learned(epoch), ctx.now()):
                ctx.log.warning("a group's key was refused", group=self.group, why=refusal.text)
            self._wanting = False
            self._news.set()
        elif self._pair.key not in told.members:
            self._ring.handle(LeftOut(told.epoch), ctx.now())
            self._wanting = self._ring.current is None and not self._ring.out
        elif self._ring.current is None or told.epoch > self._ring.current.number:
            self._wanting = True  # We missed this epoch, and this announcement is for another member.

    def _now(self) -> float:
        if self._ctx is None:
            raise Unauthorized(
                f"{public_nkey(self._pair.key)}: the agent that knows group {self.group!r} has not started"
            )
        return self._ctx.now()
