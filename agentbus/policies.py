"""Bidding policies: cooperative, competitive and hybrid."""

from .agents._bidding_policies import Policy, PolicyState, competitive, cooperative, hybrid
from .bidding._strategies import Past, Strategy, adaptive, truthful

__all__ = ["Past", "Policy", "PolicyState", "Strategy", "adaptive", "competitive", "cooperative", "hybrid", "truthful"]
