"""The clients of a running gateway. Every protocol reaches agents through a `Client`, which applies its rules."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeVar

from google.protobuf.message import Message

from ..agents._handler_context import Context
from ..agents._streamed_replies import Answer
from ..conversations import Ask, declare
from ..conversations.sessions._open_and_list import LONGEST
from ..errors import AgentBusError, ConfigurationError, Refused
from ..limits import Bucket
from ..security import KeyPair
from ._clients_file import ClientSettings, hash_of, mentions, parse_clients, read_text
from ._name_conflicts import check_unused

R = TypeVar("R", bound=Message)

POLL_S = 1.0


class Client:
    """A client of the gateway.

    Attributes:
        name: The name that agents see as the sender and the origin.
        ctx: Sends under that name.
        agents: The served agents that the client may use.
        budget: The name of the budget that pays for the client's requests, or an empty string.
        tokens: The token bucket of the client's rate, if it has one.
        aborts: A function for each open request and each task that is not durable, which ends that work.
    """

    def __init__(self, settings: ClientSettings, ctx: Context, served: Sequence[str]) -> None:
        self.settings, self.name, self.ctx = settings, settings.name, ctx
        self.agents = tuple(agent for agent in served if settings.agents is None or agent in settings.agents)
        self.budget = settings.budget.name if settings.budget else ""
        self.tokens = Bucket(settings.rate, ctx.now()) if settings.rate else None
        self.aborts: set[Callable[[], None]] = set()

    def abort(self) -> None:
        """End the client's open work, because the client has lost a right."""
        for abort in list(self.aborts):
            abort()

    def abort_until_done(self, work: asyncio.Task[Any], abort: Callable[[], None]) -> None:
        """Register work that goes on without a connection."""
        self.aborts.add(abort)
        work.add_done_callback(lambda _: self.aborts.discard(abort))

    def session(self, name: str) -> str:
        """Return the name under which agents store this client's session. An unnamed session stays unnamed."""
        if len(self.name) + len(name) >= LONGEST:
            name = sha256(name.encode()).hexdigest()
        return f"{self.name}/{name}" if name else ""

    def stream(self, message: Message, reply: type[R], *, to: str, trace: str = "") -> Answer[R]:
        """Send a request in the client's name, at the cost of its budget. An `Ask` gets the name from `session`."""
        if message.DESCRIPTOR.full_name == Ask.DESCRIPTOR.full_name:
            ask: Any = type(message).FromString(message.SerializeToString())
            if any(attachment.cid for attachment in getattr(ask, "attachments", ())):
                raise Refused("a client of a gateway may not refer to stored content. Send the attachment as data")
            ask.session = self.session(ask.session)
            message = ask
        ctx = self.ctx.with_trace(trace) if trace else self.ctx
        return ctx.stream(message, reply, to=to, budget=self.budget)


class ClientRegistry:
    """Finds the client of a key, and follows the changes of the clients file.

    Without a file, every request belongs to one client that has the gateway's own name.
    """

    def __init__(self, ctx: Context, served: Sequence[str], path: Path | None) -> None:
        self._ctx, self._served, self._path = ctx, served, path
        self._anyone = None if path else Client(ClientSettings(name=ctx.me), ctx, served)
        self._by_hash: dict[str, Client] = {}
        self._applied: str | None = None

    def find(self, key: str) -> Client | None:
        return self._anyone or self._by_hash.get(hash_of(key))

    async def load(self) -> None:
        """Read the file for the first time. Any mistake in it raises an error."""
        if self._path is not None:
            self._applied = read_text(self._path)
            for outcome in await self._apply(parse_clients(self._applied, self._path)):
                raise outcome

    async def follow(self) -> None:
        """Apply each change of the file, until cancelled. A mistake never keeps a withdrawn key valid."""
        previous, retry = self._applied, False
        while self._path is not None:
            await asyncio.sleep(POLL_S)
            problems: list[AgentBusError] = []
            try:
                text = read_text(self._path)
            except ConfigurationError as error:
                text = ""
                problems.append(error)
            settled, previous = text == previous, text  # An editor may be halfway through writing the file.
            if not settled or (text == self._applied and not retry):
                continue
            try:
                problems += await self._apply(parse_clients(text, self._path))
            except ConfigurationError as error:
                problems.append(error)
                self._keep_only({digest for digest in self._by_hash if mentions(text, digest)})
            for problem in problems if text != self._applied else ():
                self._ctx.log.error("a change of the clients file was not fully applied", error=str(problem))
            self._applied, retry = text, bool(problems)

    async def _apply(self, clients: Sequence[ClientSettings]) -> list[AgentBusError]:
        """Replace the clients, and return the errors of those that could not be admitted."""
        self._keep_only({settings.key_sha256 for settings in clients})
        return [error for error in await asyncio.gather(*map(self._admit, clients)) if error is not None]

    async def _admit(self, settings: ClientSettings) -> AgentBusError | None:
        old = self._by_hash.get(settings.key_sha256)
        if old is not None and repr(old.settings) == repr(settings) and _terms(old.settings) == _terms(settings):
            return None
        try:
            if old is None or old.name != settings.name:
                await check_unused(self._ctx, settings.name, self._served)
            if settings.approver_key is not None:
                KeyPair.load(settings.approver_key)
            client = Client(settings, self._ctx.speaking_as(settings.name), self._served)
            if settings.budget is not None:
                await declare(client.ctx, settings.budget)
        except AgentBusError as error:
            self._keep_only(self._by_hash.keys() - {settings.key_sha256})
            return error
        if old is not None and old.name == client.name and set(old.agents) <= set(client.agents):
            client.aborts = old.aborts
        elif old is not None:
            old.abort()
        self._by_hash[settings.key_sha256] = client
        return None

    def _keep_only(self, hashes: set[str]) -> None:
        for digest in self._by_hash.keys() - hashes:
            self._by_hash.pop(digest).abort()


def _terms(settings: ClientSettings) -> object:
    return settings.budget and settings.budget.terms
