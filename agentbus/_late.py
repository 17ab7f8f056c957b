"""Types that annotations name, but that a plain node does not import: `late.Deal` is
`agentbus.bidding._job_results.Deal`.

Validators and containers for dependency injection read type hints at run time. Then, and not before, the module of a
type is imported.
"""

from __future__ import annotations

# ruff: noqa: PLC0414 # `Deal as Deal` tells checkers that others may import it from here

TYPE_CHECKING = False  # see `agentbus`
if TYPE_CHECKING:
    from random import Random as Random

    from structlog.typing import FilteringBoundLogger as FilteringBoundLogger

    from .agents._bidding_policies import PolicyState as PolicyState
    from .agents._bidding_policies import Strategy as Strategy
    from .agents._context import Context as Context
    from .agents._middleware import Middleware as Middleware
    from .bidding._award_rules import AwardRule as AwardRule
    from .bidding._contracts import Contract as Contract
    from .bidding._job_results import Deal as Deal
    from .content._service import Content as Content
    from .conversations.sessions import Overflow as Overflow
    from .conversations.sessions import Session as Session
    from .conversations.tools._remote_tools import Wanted as Wanted
    from .messaging._dead_letters import DeadLetters as DeadLetters
else:
    _MODULES = {
        "AwardRule": "agentbus.bidding._award_rules",
        "Content": "agentbus.content._service",
        "Context": "agentbus.agents._context",
        "Contract": "agentbus.bidding._contracts",
        "DeadLetters": "agentbus.messaging._dead_letters",
        "Deal": "agentbus.bidding._job_results",
        "FilteringBoundLogger": "structlog.typing",
        "Middleware": "agentbus.agents._middleware",
        "Overflow": "agentbus.conversations.sessions",
        "PolicyState": "agentbus.agents._bidding_policies",
        "Random": "random",
        "Session": "agentbus.conversations.sessions",
        "Strategy": "agentbus.agents._bidding_policies",
        "Wanted": "agentbus.conversations.tools._remote_tools",
    }

    def __getattr__(name):
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module

        from .errors import ConfigurationError

        try:
            return getattr(import_module(_MODULES[name]), name)
        except ConfigurationError:  # its extra is not installed, so there is nothing of this type
            return import_module("typing").Any
