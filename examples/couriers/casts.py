"""The mixes of policies, called casts, under which the same eight couriers work."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from agentbus import competitive, cooperative, hybrid, lowest_bid, second_price
from agentbus.awards import AwardRule

from .courier import Decorator, asking
from .town import Rider
from .v1.couriers_pb2 import Delivery, Receipt


def helps(rider: Rider) -> Decorator:
    """Return the cooperative policy, which bids the cost."""
    return cooperative(Delivery, Receipt)


def competes(rider: Rider) -> Decorator:
    """Return the competitive policy, which bids the cost plus the courier's markup."""
    return competitive(Delivery, Receipt, strategy=asking(rider.markup))


def between(weight: float) -> Callable[[Rider], Decorator]:
    """Return a hybrid policy, which bids the cost plus a share of the markup."""
    return lambda rider: hybrid(Delivery, Receipt, weight=weight, strategy=asking(rider.markup))


def learns(rider: Rider) -> Decorator:
    """Return the competitive policy with the default strategy, whose markup follows the market."""
    return competitive(Delivery, Receipt)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cast:
    """A name, the policies of the couriers (repeated in turn), and the award rule."""

    title: str
    policies: tuple[Callable[[Rider], Decorator], ...]
    award: AwardRule

    def policy(self, number: int, rider: Rider) -> Decorator:
        """The policy of a courier."""
        return self.policies[number % len(self.policies)](rider)

    def cooperative(self, number: int) -> bool:
        """Return whether a courier is cooperative."""
        return self.policies[number % len(self.policies)] is helps


def casts() -> tuple[Cast, ...]:
    """Return the casts from fully cooperative to fully competitive, and then two other forms of competition."""
    low = lowest_bid()
    return (
        Cast(title="all cooperative", policies=(helps,), award=low),
        Cast(title="emil competes, seven help", policies=(*[helps] * 4, competes, *[helps] * 3), award=low),
        Cast(title="half and half", policies=(competes, helps), award=low),
        Cast(title="emil helps, seven compete", policies=(*[competes] * 4, helps, *[competes] * 3), award=low),
        Cast(title="hybrid, weight 0.25", policies=(between(0.25),), award=low),
        Cast(title="hybrid, weight 0.5", policies=(between(0.5),), award=low),
        Cast(title="hybrid, weight 0.75", policies=(between(0.75),), award=low),
        Cast(title="all competitive", policies=(competes,), award=low),
        Cast(title="competitive, who learn", policies=(learns,), award=low),
        Cast(title="competitive, second price", policies=(competes,), award=second_price()),
    )
