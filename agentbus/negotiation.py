"""The terms on which a buyer offers a job."""

from .bidding._contract_net import Terms

__all__ = ["Terms"]
