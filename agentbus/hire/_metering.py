"""Charges the requests of a priced behavior, and adds the behaviors through which buyers find and pay a seller."""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Self, cast

from google.protobuf.message import Message

from .._lowlevel import Handling, full_name
from .._lowlevel.decorators import METER, RpcSpec, add_final_start_hook, definition_of
from .._support._message_limits import STREAMING_CONCURRENCY
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_stop, rpc
from ..agents._handler_context import Context
from ..errors import Refused
from ._codec import (
    Ask,
    ConfirmTab,
    FindListings,
    HireListings,
    OpenTab,
    TabConfirmed,
    TabOpened,
    TabUpdate,
    read_tag,
    same_prices,
    write_price,
)
from ._model import Tariff
from ._payments import EscrowPayments
from ._refusals import refused
from ._seller import Seller, SellerTab

SWEEP_S = 5.0
ONE_INSTANCE = "__priced_instance__"
"""Marks a class that was made to put a price on one agent."""


@dataclass(frozen=True, slots=True)
class PriceMeter:
    """The `Meter` of a priced behavior.

    Attributes:
        tariff_of: Returns the prices of an agent.
        features_of: Returns the `Listing.features` of an agent.
        private_sessions: Whether the name of the buyer is put before `Ask.session`.
    """

    tariff_of: Callable[[Any], Tariff]
    features_of: Callable[[Any], tuple[str, ...]] = lambda _: ()
    private_sessions: bool = False

    @property
    def behaviors(self) -> Mapping[str, Any]:
        return _BEHAVIORS

    def mark[T](self, method: T) -> T:
        """Mark a method, so that the `@rpc` above it uses this meter."""
        setattr(method, METER, self)
        return method

    def wrap(self, agent: Any, spec: RpcSpec, method: Callable[..., Any]) -> Callable[..., Any]:
        tariff = self.tariff_of(agent)

        async def charged(request: Message, ctx: Context) -> Any:
            handling = Handling(ctx)
            inbound = handling.inbound
            tag = None if inbound is None else read_tag(inbound.frame.cause(handling.index).tab)
            if tag is None:
                raise refusal(ctx, spec.name, tariff)
            seller = _seller(agent)
            call = _ChargedCall(seller, await seller.admit(ctx.sender, *tag, tariff), tag[1], spec.reply)
            try:
                outcome = method(_with_own_session(request, ctx) if self.private_sessions else request, ctx)
                if inspect.isawaitable(outcome):
                    outcome = await outcome
                if spec.parts and hasattr(outcome, "__aiter__"):
                    return call.streaming(outcome)
                await call.charge(outcome)
            except BaseException:
                call.end()
                raise
            call.end()
            return outcome

        return charged


def _with_own_session(request: Message, ctx: Context) -> Message:
    """Return a request with which one buyer cannot continue the conversation of another buyer."""
    if not isinstance(request, Ask) or not request.session:
        return request
    own = Ask()
    own.CopyFrom(request)  # A buyer in the same process may still have the original.
    own.session = f"{ctx.sender}/{request.session}"
    return own


def refusal(ctx: Context, behavior: str, tariff: Tariff) -> Refused:
    """Return the error for a request without a tab."""
    return refused(
        "no tab",
        f"{ctx.me}.{behavior} has a price in ticks: {tariff}. Call it on a tab of agentbus.hire.hire, or with "
        "`agentbus call --pay LIMIT`",
    )


class _ChargedCall:
    """Charges the reply of one call. For a streaming reply it stands in for the handler's generator.

    It is not a generator itself, because the runtime must be able to throw a cancellation into the handler.
    """

    __slots__ = ("_due", "_held", "_kind", "_number", "_parts", "_seller", "_tab")

    def __init__(self, seller: Seller, tab: SellerTab, number: int, kind: type[Message]) -> None:
        self._seller = seller
        self._tab = tab
        self._number = number
        self._kind = kind
        self._due = tab.tariff.call
        self._parts: Any = None
        self._held = deque[Any]()  # parts that wait for credit
        tab.running += 1

    def streaming(self, parts: Any) -> Self:
        self._parts = aiter(parts)
        return self

    def end(self) -> None:
        self._tab.running -= 1

    async def charge(self, part: object) -> None:
        while cost := self._try_charge(part):
            await self._seller.wait_for_credit(self._tab, cost)

    def _try_charge(self, part: object) -> int:
        """Add a part to the debt and return 0, or return its cost if the buyer lacks the credit."""
        if not isinstance(part, self._kind):
            return 0  # the runtime reports the wrong type
        tab = self._tab
        tariff, debtor, now = tab.tariff, tab.debtor, self._seller.now()
        if self._number not in tab.charges:
            raise refused("left", "the buyer has abandoned this call")
        if tab.closed or now >= (tab.expires_s or 0.0):
            raise refused(
                "expired", "the tab has expired during this call. Send the request again if it is safe to run twice"
            )
        # Methods of a declared message are faster to reach through its class.
        cost = self._due + tariff.part + (tariff.byte and tariff.byte * self._kind.ByteSize(part))
        if cost and debtor.debt + cost > tariff.credit:
            return cost
        self._due = 0
        tab.charges[self._number] += cost
        tab.debt += cost
        debtor.debt += cost
        tab.active_s = now
        return 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if not self._held:
            part = await self._parts.__anext__()
            if not self._try_charge(part):
                return part
            self._held.append(part)
        await self.charge(self._held[0])
        return self._held.popleft()

    @property
    def ag_frame(self) -> object:
        return getattr(self._parts, "ag_frame", None)

    async def athrow(self, cancelled: BaseException) -> Any:
        try:
            self._held.append(await self._parts.athrow(cancelled))
        except StopAsyncIteration:
            if not self._held:
                raise
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise cancelled  # the handler has swallowed a cancellation from outside
        return await self.__anext__()

    async def aclose(self) -> None:
        self.end()
        if hasattr(self._parts, "aclose"):
            await self._parts.aclose()


# -- the behaviors of every seller -------------------------------------------------------------------------------------


def _seller(agent: Agent) -> Seller:
    return vars(agent)["__seller__"]


def _priced(agent: Agent) -> Iterator[tuple[RpcSpec, Tariff]]:
    for spec in definition_of(agent).behaviors.rpc:
        if isinstance(spec.meter, PriceMeter):
            yield spec, spec.meter.tariff_of(agent)


async def _start_selling(agent: Agent, ctx: Context) -> None:
    definition: Any = definition_of(agent)
    payments = getattr(agent, "payments", None) or EscrowPayments()
    if ONE_INSTANCE in vars(definition):  # A restart clears the instance's attributes, so its definition has a copy.
        payments = vars(agent).get("payments") or definition.__dict__.get("payments", payments)
        definition.payments = vars(agent)["payments"] = payments
    vars(agent)["__seller__"] = Seller(ctx, payments, await payments.payee(ctx))


add_final_start_hook(_start_selling)


@on_stop
async def _stop_selling(agent: Agent, ctx: Context) -> None:
    if "__seller__" in vars(agent):
        await _seller(agent).stop()


@every(SWEEP_S)
async def _sweep_tabs(agent: Agent, ctx: Context) -> None:
    await _seller(agent).remind()
    await _seller(agent).sweep()


@every(SWEEP_S, immediately=True)
async def _recover_tabs(agent: Agent, ctx: Context) -> None:
    await _seller(agent).recover()


@rpc(FindListings, HireListings, concurrency=STREAMING_CONCURRENCY)
async def _find_listings(agent: Agent, asked: FindListings, ctx: Context) -> HireListings:
    payee = _seller(agent).payee
    reply = HireListings(node=ctx.node, ledger=payee.ledger, account=payee.account)
    for spec, tariff in _priced(agent):
        if asked.request in ("", full_name(spec.type)):
            doc = inspect.getattr_static(definition_of(agent), spec.name).__doc__ or agent.description
            reply.behaviors.add(
                name=spec.name,
                description=doc.strip().partition("\n")[0],
                request=full_name(spec.type),
                reply=full_name(spec.reply),
                parts=spec.parts,
                price=write_price(tariff),
                features=cast("PriceMeter", spec.meter).features_of(agent),
            )
    return reply


@rpc(OpenTab, TabOpened, concurrency=STREAMING_CONCURRENCY)
async def _open_tab(agent: Agent, asked: OpenTab, ctx: Context) -> TabOpened:
    seller = _seller(agent)
    tariff = next((tariff for spec, tariff in _priced(agent) if spec.name == asked.behavior), None)
    again = "Get a new listing with `listings`, and pass it to `hire`"
    if not ctx.sender:
        raise refused("no tab", "only agents and nodes can open a tab. Use agentbus.hire.hire")
    if tariff is None:
        raise refused("new price", f"{ctx.me!r} has no priced behavior {asked.behavior!r}. {again}")
    if not same_prices(tariff, asked.price):
        raise refused("new price", f"{ctx.me}.{asked.behavior} has a new price: {tariff}. {again}")
    payee = seller.payee
    any_account = asked.payer and seller.channel is not None  # Each machine of a seller has its own key.
    if asked.ledger != payee.ledger or (asked.account != payee.account and not any_account):
        raise refused("terms", f"{ctx.me!r} is paid to {payee.account!r} on ledger {payee.ledger!r}. {again}")
    return await seller.open(ctx.sender, asked, tariff)


@rpc(ConfirmTab, TabConfirmed, concurrency=STREAMING_CONCURRENCY)
async def _confirm_tab(agent: Agent, asked: ConfirmTab, ctx: Context) -> TabConfirmed:
    return TabConfirmed(ended=await _seller(agent).confirm(ctx.sender, asked.update))


@on(TabUpdate, topic="{agent}", concurrency=1024)
async def _update_tab(agent: Agent, update: TabUpdate, ctx: Context) -> None:
    await _seller(agent).receive(ctx.sender, update)


_BEHAVIORS: Mapping[str, Any] = {
    each.__name__: each
    for each in (
        _start_selling,
        _stop_selling,
        _sweep_tabs,
        _recover_tabs,
        _find_listings,
        _open_tab,
        _confirm_tab,
        _update_tab,
    )
}
