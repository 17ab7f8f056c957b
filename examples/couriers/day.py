"""One day: forty jobs, one after the other, each delegated to the lowest bidder."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean

from agentbus import NoBids, Node

from .casts import Cast
from .courier import hired
from .optimum import least_cost
from .town import LIMIT, Order, Rider, costs
from .v1.couriers_pb2 import Receipt


@dataclass(frozen=True, slots=True, kw_only=True)
class Day:
    """The result of a day, or the mean of several; in cents.

    Attributes:
        done: the number of finished jobs.
        value: their value for the senders.
        cost: their cost for the couriers.
        paid: the payments to the couriers.
        least: the least possible cost of the same jobs.
        best: the greatest possible welfare.
        profits: the profit of each courier.
        jobs: the number of jobs of each courier.
    """

    done: float
    value: float
    cost: float
    paid: float
    least: float
    best: float
    profits: tuple[float, ...]
    jobs: tuple[float, ...]

    @property
    def ratio(self) -> float:
        """The cost of the jobs, divided by their least possible cost."""
        return self.cost / self.least if self.least else 1.0

    @property
    def saved(self) -> float:
        """The savings of the senders: value less payment."""
        return self.value - self.paid

    @property
    def kept(self) -> float:
        """The profit of the couriers: payment less cost."""
        return self.paid - self.cost

    @property
    def welfare(self) -> float:
        """The welfare: value less cost."""
        return self.value - self.cost


async def live(
    riders: Sequence[Rider], orders: Sequence[Order], cast: Cast, best: float, url: str, *, limit: int = LIMIT
) -> Day:
    """Run one day on a new node.

    Args:
        best: the highest possible welfare.
        limit: the maximum number of jobs per courier.
    """
    couriers = [hired(cast.policy(number, rider))(rider, limit) for number, rider in enumerate(riders)]
    done: list[Order] = []
    paid = 0.0
    async with Node(url, realm="couriers", agents={courier.rider.name: courier for courier in couriers}) as node:
        for order in orders:
            try:
                deal = await node.negotiate(order.job, Receipt, award=cast.award, value=order.value)
            except NoBids:
                continue  # no courier does it for its value
            done.append(order)
            paid += deal.winners[0].payment
    return Day(
        done=len(done),
        value=sum(order.value for order in done),
        cost=sum(courier.spent for courier in couriers),
        paid=paid,
        least=least_cost(costs(riders, done), limit),
        best=best,
        profits=tuple(courier.profit for courier in couriers),
        jobs=tuple(len(courier.done) for courier in couriers),
    )


def average(days: Sequence[Day]) -> Day:
    """Return the mean of several days."""
    return Day(
        done=mean(day.done for day in days),
        value=mean(day.value for day in days),
        cost=mean(day.cost for day in days),
        paid=mean(day.paid for day in days),
        least=mean(day.least for day in days),
        best=mean(day.best for day in days),
        profits=tuple(map(mean, zip(*(day.profits for day in days), strict=True))),
        jobs=tuple(map(mean, zip(*(day.jobs for day in days), strict=True))),
    )
