"""The clients of a running gateway. A client is one entry of the clients file, with its limits.

If a client loses access to an agent, the effect is the same as if it were deleted. Its open requests are disconnected,
and its A2A tasks are cancelled.

If a request has a user, then sessions, A2A tasks, stored responses, approval prompts, cancellations and idempotency
keys belong to that user, and not to the client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from copy import copy
from pathlib import Path
from typing import Any, NamedTuple

from .._lowlevel import bus_of
from ..agents._handler_context import Context
from ..conversations import declare
from ..errors import AgentBusError, ConfigurationError
from ..limits import Bucket, Buckets
from ..security import KeyPair
from ..users import User
from ._clients_file import ClientSettings, hash_of, parse_clients, read_text
from ._name_conflicts import check_unused
from ._oauth import InsufficientScope, OAuthSettings, TokenVerifier, has_claims, scopes_to_match

POLL_S = 1.0
QUOTA_MIB, ONLY_QUOTA_MIB = 64.0, 192.0
"""The default quota of a client, and of a gateway without a clients file. Each bucket has 256 MiB."""
RATED_USERS = 10_000
"""The number of recent users of a client whose rates are tracked."""


class StorageLimit(NamedTuple):
    """The `quota` in bytes of a client or a user. `name` is the key of its usage, and `holder` is for errors."""

    name: str
    holder: str
    quota: int


class Client:
    """A client of the gateway.

    Attributes:
        name: The name that agents see as the sender and the origin.
        ctx: Sends under that name.
        agents: The served agents that the client may use.
        budget: The name of the budget that pays for the client's requests, or an empty string.
        tokens: The token bucket of the client's rate, if it has one.
        user_tokens: The token buckets of its users, if they have a rate.
        storage_limits: The quotas that a request counts against.
        aborts: A function for each open request and each task that is not durable, which ends that work.
    """

    def __init__(
        self, settings: ClientSettings, ctx: Context, served: Sequence[str], quota_mib: float = QUOTA_MIB
    ) -> None:
        self.settings, self.name, self.ctx = settings, settings.name, ctx
        self.agents = tuple(agent for agent in served if settings.agents is None or agent in settings.agents)
        self.budget = settings.budget.name if settings.budget else ""
        self.tokens = Bucket(settings.rate, ctx.now()) if settings.rate else None
        self.user_tokens = Buckets(settings.users.rate, RATED_USERS) if settings.users.rate else None
        quota = int((settings.quota_mib or quota_mib) * 2**20)
        self.storage_limits = [StorageLimit(self.name, f"the client {self.name!r}", quota)]
        self.aborts: set[Callable[[], None]] = set()

    @property
    def is_listed(self) -> bool:
        """Whether the client comes from a clients file."""
        return bool(self.settings.key_sha256 or self.settings.claims)

    def for_user(self, user: User, owner: str) -> Client:
        """Return a view of this client whose requests also count against the user's quota."""
        if (quota_mib := self.settings.users.quota_mib) is None:
            return self
        view, own = copy(self), StorageLimit(owner, f"the user {user.subject!r}", int(quota_mib * 2**20))
        view.storage_limits = [*self.storage_limits, own]
        return view

    def abort(self) -> None:
        """End the client's open work, because the client has lost a right."""
        for abort in list(self.aborts):
            abort()

    def abort_until_done(self, work: asyncio.Task[Any], abort: Callable[[], None]) -> None:
        """Register work that goes on without a connection."""
        self.aborts.add(abort)
        work.add_done_callback(lambda _: self.aborts.discard(abort))


class ClientRegistry:
    """Finds the client of a key or a token, and follows the changes of the clients file.

    Attributes:
        anonymous: A client that has the gateway's own name. Without a file, every request belongs to this client.
    """

    def __init__(self, ctx: Context, served: Sequence[str], path: Path | None, quota_mib: float | None = None) -> None:
        self._ctx, self._served, self._path = ctx, served, path
        self._quota_mib = quota_mib or (QUOTA_MIB if path else ONLY_QUOTA_MIB)
        self.anonymous = Client(ClientSettings(name=ctx.me), ctx, served, self._quota_mib)
        self._by_credential: dict[str, Client] = {}
        self._with_claims: list[ClientSettings] = []
        self._verifier: TokenVerifier | None = None
        self._applied: str | None = None

    @property
    def oauth(self) -> OAuthSettings | None:
        return self._verifier and self._verifier.settings

    def find(self, key: str) -> Client | None:
        return self._by_credential.get(hash_of(key)) if self._path else self.anonymous

    async def find_user(self, token: str) -> tuple[Client | None, User]:
        """Return the first client whose claims a token has.

        Raises `InsufficientScope`, and the errors of `TokenVerifier.verify`.
        """
        verifier = self._verifier
        assert verifier is not None
        claims = await verifier.verify(token)
        user = User(claims["iss"], claims["sub"])
        listed = [each for each in self._with_claims if each.oauth == verifier.settings]
        for each in listed:
            if has_claims(claims, each.claims or {}):
                return self._by_credential.get(each.credential), user
        if choices := [scopes for each in listed if (scopes := scopes_to_match(claims, each.claims or {}))]:
            # An earlier client may need a privileged scope. Do not ask for it if the advertised scopes are enough.
            usual = verifier.settings.scopes
            needed = min(choices, key=lambda scopes: len({*scopes} - {*usual}))
            raise InsufficientScope(list(dict.fromkeys((*usual, *needed))))
        return None, user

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
                self._keep_only({key for key, each in self._by_credential.items() if each.settings.is_mentioned(text)})
            for problem in problems if text != self._applied else ():
                self._ctx.log.error("a change of the clients file was not fully applied", error=str(problem))
            self._applied, retry = text, bool(problems)

    async def _apply(self, clients: Sequence[ClientSettings]) -> list[AgentBusError]:
        """Replace the clients, and return the errors of those that could not be admitted."""
        self._keep_only({settings.credential for settings in clients})
        self._with_claims = [settings for settings in clients if settings.claims]
        if (oauth := self._with_claims[0].oauth if self._with_claims else None) != self.oauth:
            self._verifier = oauth and TokenVerifier(self._ctx, oauth)
        bus_of(self._ctx).users.gateways[self._ctx.me] = any(map(_has_users, clients))
        return [error for error in await asyncio.gather(*map(self._admit, clients)) if error is not None]

    async def _admit(self, settings: ClientSettings) -> AgentBusError | None:
        old = self._by_credential.get(settings.credential)
        if old is not None and repr(old.settings) == repr(settings) and _terms(old.settings) == _terms(settings):
            return None
        try:
            self._check_gateway_mark(settings)
            if old is None or old.name != settings.name:
                await check_unused(self._ctx, settings.name, self._served)
            if settings.approver_key is not None:
                KeyPair.load(settings.approver_key)
            for key_file in settings.users.approver_keys.values():
                KeyPair.load(key_file)
            client = Client(settings, self._ctx.speaking_as(settings.name), self._served, self._quota_mib)
            if settings.budget is not None:
                await declare(client.ctx, settings.budget)
        except AgentBusError as error:
            self._keep_only(self._by_credential.keys() - {settings.credential})
            return error
        if old is not None and old.name == client.name and set(old.agents) <= set(client.agents):
            client.aborts = old.aborts
        elif old is not None:
            old.abort()
        self._by_credential[settings.credential] = client
        return None

    def _check_gateway_mark(self, settings: ClientSettings) -> None:
        if _has_users(settings) and not bus_of(self._ctx).users.can_issue:
            raise ConfigurationError(
                f"the client {settings.name!r} has users, but node {self._ctx.node!r} is not enrolled as a gateway, so "
                "it cannot set ctx.user. Enroll the node again with --gateway and its earlier options, or give it a "
                "join token that has --gateway"
            )

    def _keep_only(self, credentials: set[str]) -> None:
        for credential in self._by_credential.keys() - credentials:
            self._by_credential.pop(credential).abort()


def _has_users(settings: ClientSettings) -> bool:
    return bool(settings.claims or settings.users.are_named)


def _terms(settings: ClientSettings) -> object:
    return settings.budget and settings.budget.terms
