"""The `priced` decorator, for a method or for a whole language-model agent."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Any, cast

from .._lowlevel import is_hosted
from .._lowlevel.decorators import Rpc, definition_of, set_definition, usage_example
from .._support._message_limits import STREAMING_CONCURRENCY
from .._support._validation import shown
from ..agents._agent import Agent
from ..agents._decorators import rpc
from ..agents._handler_context import Context
from ..errors import DefinitionError
from ._codec import Ask, AskModel, AskModelOnce, ModelPiece, Part
from ._metering import ONE_INSTANCE, PriceMeter, refusal
from ._model import Tariff, check_amount


@usage_example("@priced(call=5, part=0, byte=2, credit=20_000)")
def priced[T](*, call: int = 0, part: int = 0, byte: int = 0, credit: int = 20_000) -> Callable[[T], T]:
    """Put a price on an `@rpc` method, or on the answers of a language-model agent.

    Decorate a method, or call ``priced(...)(agent)`` on a `Hosted` agent or a `Model`. All amounts are in ticks.

    A request without a tab (see `hire`) fails with `Refused`, which states the price. The agent's attribute `payments`
    sets how it is paid, by default ``EscrowPayments()``.

    The agent or its node must have opened the account by the end of its `@on_start` methods, because a stranger can
    open an account under any name. Otherwise the seller does not start, and `hire` does not pay.

    A call that fails before its first part costs nothing, and the request's bytes are free. Tokens cannot be priced,
    because the buyer could not verify their number. A durable behavior cannot be priced, because it keeps running after
    its buyer has left. The seller's `@tool` methods stay free, even if they call the priced method.

    A priced language model takes `Ask` and streams `Part` messages. Its own argument `price` is unrelated, and states
    what the model costs the seller. ``Model(to=...)`` opens no tab, and is refused. Each buyer has its own sessions,
    which the seller stores as ``BUYER/SESSION``. A priced method of your own receives `Ask.session` unchanged, so it
    should open ``ctx.session(f"{ctx.sender}/{ask.session}")``.

    If the next part would raise a debt above `credit`, the seller pauses the call and asks for payment. Without a
    payment, the call fails with `Refused` after 15 s, and further calls fail after 2 s until the debt falls. The seller
    remembers an unpaid debt for ten minutes after the tab's last charge, and logs when it forgets the debt. Until then,
    the debt counts against the buyer's `credit`, and payments on a new tab do not reduce it.

    Each process of the seller counts debts separately, over all tabs of a buyer. A buyer that never pays therefore gets
    `credit` for free from each process and under each of its names, every ten minutes and after each restart. The
    seller charges only for the parts that the buyer reports as received, so a liar gets up to `credit` for free in each
    call. Limit that loss with ``@rpc(..., rate=...)``.

    Args:
        call: The price per call, charged with the reply's first part.
        part: The price per part (chunk). A reply that is not streamed is one part.
        byte: The price per byte of the serialized reply.
        credit: The most that a buyer may owe. A part that costs more fails the call at once. Cover a hundred calls or
            more, so that work does not pause for payments.

    Raises:
        DefinitionError: An amount is invalid, or the behavior is durable or is not an `@rpc`.
    """
    tariff = Tariff(
        check_amount("@priced: call", call, 0, DefinitionError),
        check_amount("@priced: part", part, 0, DefinitionError),
        check_amount("@priced: byte", byte, 0, DefinitionError),
        check_amount("@priced: credit", credit, 1, DefinitionError),
    )
    meter = PriceMeter(lambda _: tariff)

    def mark(target: Any) -> Any:
        if isinstance(target, Agent):
            return _price_agent(target, replace(meter, private_sessions=True), tariff)
        if isinstance(target, Rpc):
            return cast("Rpc[Any, Any]", target).with_meter(meter)
        if not inspect.isfunction(target):
            raise DefinitionError(
                f"@priced cannot be applied to {shown(target)}. Write it below @rpc, or pass it a Hosted or a Model"
            )
        return meter.mark(target)

    return mark


def _price_agent(agent: Agent, meter: PriceMeter, tariff: Tariff) -> Agent:
    """Put a price on the answers of this agent, without affecting other instances of its class."""
    kind = definition_of(agent)
    if is_hosted(agent):
        raise DefinitionError(f"this {kind.__name__} is already running. Apply `priced` before you host it")
    specs = {spec.type: spec for spec in kind.behaviors.rpc}
    answers = [specs[request].name for request in (Ask, AskModel) if request in specs]
    if not answers:
        raise DefinitionError(
            f"{kind.__name__} is not a Hosted agent or a Model. Write @priced(...) below the @rpc of each method"
        )
    members: dict[str, Any] = {name: inspect.getattr_static(kind, name).with_meter(meter) for name in answers}
    if AskModelOnce in specs:

        async def refuse(_: Agent, asked: AskModelOnce, ctx: Context) -> ModelPiece:
            raise refusal(ctx, "chat", tariff)

        # A durable question would be a free way to the same model.
        name = refuse.__name__ = specs[AskModelOnce].name
        members |= {name: rpc(AskModelOnce, ModelPiece)(refuse), f"_turns_of_{name}": None}
        if Ask not in specs:
            members["chat"] = rpc(Ask, Part, concurrency=STREAMING_CONCURRENCY)(chat).with_meter(meter)
            members["reads_history"] = True
    members |= {"description": kind.description, "__module__": kind.__module__, ONE_INSTANCE: True}
    set_definition(agent, type(kind.__name__, (kind,), members))
    return agent


async def chat(model: Any, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
    """Answer a question with a language model."""
    async with (
        ctx.session(ask.session) as session,
        aclosing(model.talk(session, ask.text, attachments=ask.attachments)) as parts,
    ):
        async for part in parts:
            yield part
