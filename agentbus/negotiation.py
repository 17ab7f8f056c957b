"""The terms on which a buyer offers a job."""

from .bidding._terms import Terms

__all__ = ["Terms"]
