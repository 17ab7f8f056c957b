"""The shop's messages and its two entity classes."""

from __future__ import annotations

from agentbus import Message, on, rpc
from agentbus.entities import Entity, EntityContext, reminder

from .couriers import Parcel, Receipt

PAY_WITHIN_S = 4.0
SHOP = "shop"
"""The name of the shop's own account."""


class Placed(Message, package="examples.shop"):
    """A customer has ordered something."""

    order: str
    km: int


class Paid(Message, package="examples.shop"):
    """A customer has authorized a payment. The shop collects the payment only if the order is still open."""

    order: str
    customer: str
    cents: int


class Expired(Message, package="examples.shop"):
    """The time to pay is over."""


class Confirmed(Message, package="examples.shop"):
    """An order is ready for delivery."""

    order: str


class Transfer(Message, package="examples.shop"):
    """Money moves from one account to another."""

    payer: str
    payee: str
    cents: int


class Lookup(Message, package="examples.shop"):
    """Requests the state of an order or an account."""

    key: str


class Order(Message, package="examples.shop"):
    """The state of one order. Its status changes from open to cancelled, or to paid and then to delivered."""

    status: str = ""
    km: int = 0
    courier: str = ""
    fee: int = 0


class Account(Message, package="examples.shop"):
    """The state of one account."""

    cents: int = 0


class Orders(Entity):
    """Takes each order from its placement to its delivery or cancellation."""

    state = Order

    @on(Placed, key="order")
    async def place(self, placed: Placed, ctx: EntityContext[Order]) -> None:
        ctx.state = Order(status="open", km=placed.km)
        ctx.remind("expiry", Expired(), after_s=PAY_WITHIN_S)

    @reminder(Expired)
    async def expire(self, expired: Expired, ctx: EntityContext[Order]) -> None:
        ctx.state.status = "cancelled"

    @on(Paid, key="order")
    async def pay(self, paid: Paid, ctx: EntityContext[Order]) -> None:
        if ctx.state.status == "open":
            ctx.state.status = "paid"
            ctx.cancel_reminder("expiry")
            await ctx.publish(Transfer(payer=paid.customer, payee=SHOP, cents=paid.cents), durable=True)
            await ctx.publish(Confirmed(order=ctx.key), durable=True)

    @on(Confirmed, key="order")
    async def ship(self, confirmed: Confirmed, ctx: EntityContext[Order]) -> None:
        """Hire the lowest bidder. A crash can repeat the job, but only one attempt commits and pays a fee."""
        deal = await ctx.negotiate(Parcel(label=ctx.idempotency_key, km=ctx.state.km), Receipt)
        order, winner = ctx.state, deal.winners[0]
        order.status, order.courier, order.fee = "delivered", winner.agent, round(winner.payment)
        await ctx.publish(Transfer(payer=SHOP, payee=order.courier, cents=order.fee), durable=True)

    @rpc(Lookup, Order, key="key")
    async def status(self, lookup: Lookup, ctx: EntityContext[Order]) -> Order:
        return ctx.state


class Accounts(Entity):
    """Keeps the balances of the customers, the couriers and the shop. It needs no code to detect duplicates."""

    state = Account

    @on(Transfer, key="payer")
    async def debit(self, transfer: Transfer, ctx: EntityContext[Account]) -> None:
        ctx.state.cents -= transfer.cents

    @on(Transfer, key="payee")
    async def credit(self, transfer: Transfer, ctx: EntityContext[Account]) -> None:
        ctx.state.cents += transfer.cents

    @rpc(Lookup, Account, key="key")
    async def balance(self, lookup: Lookup, ctx: EntityContext[Account]) -> Account:
        return ctx.state
