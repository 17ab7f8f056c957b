"""agentbus: decentralized agents for asyncio.

Agents are coroutines that exchange protobuf messages over NATS. You define them with decorators.

* Write agents: `Agent`, `on`, `rpc`, `every`, `on_start`, `on_stop`, `lifespan`, `Context`, `Backoff`, `Supervision`
* Schedule stored work, and handle its failure: `cron`, `on_final_failure`, `FailedWork`
* Declare and convert messages: `Message`, `field`, `Time`, `to_dict`, `from_dict`
* Bid for jobs: `cooperative`, `competitive`, `hybrid`, `lowest_bid`, `second_price`
* Run agents: `Node`, `run`, `StreamLimits`
* Read results: `Reply`, `Replies`, `Answer`, `Answers`, `Endpoint`, `Delivery`, `PeerView`
* Handle errors: `agentbus.errors`, in which every class derives from `AgentBusError`
* Wrap handlers: `agentbus.middleware`
* Test without a broker: `agentbus.testing`
* Use the command line: ``agentbus --help``

The packages form four groups:

* Framework: declared, wire, messaging, agents, runtime, storage, transports, bidding, entities, membership,
  aggregation, detection, healing, testing, observability
* Operations: security, cli, monitoring, load, demos
* Language models: conversations, gateways
* Add-ons: learning, content, market, hire, votes, ledger, chain, data, tables, sharding, blackboard

Names are imported on first use, so that ``agentbus --help`` does not have to load asyncio, NATS and protobuf.
"""

from __future__ import annotations

from ._version import __version__ as __version__

TYPE_CHECKING = False  # importing `typing` would double the import time of `--help`
if TYPE_CHECKING:
    from ._turns._stored_jobs import stored_job
    from .agents._agent import Agent
    from .agents._agent_description import AgentDescription, BehaviorDescription
    from .agents._behavior_specs import Backoff, Endpoint
    from .agents._bidding_policies import competitive, cooperative, hybrid
    from .agents._decorators import every, lifespan, on, on_start, on_stop, rpc
    from .agents._final_failure import FailedWork, on_final_failure
    from .agents._handler_context import Context, Delivery
    from .agents._streamed_replies import Answer, Answers
    from .agents._supervision import Supervision
    from .bidding._award_rules import lowest_bid, second_price
    from .declared._annotation_to_protobuf import Time, field
    from .declared._dict_conversion import from_dict, to_dict
    from .declared._message_base_class import Message
    from .entities._cron._decorator import cron
    from .errors import (
        AgentBusError,
        AllFailed,
        Busy,
        DeadlineExceeded,
        HandlerFailed,
        NoBids,
        NoResponders,
        NotConnected,
        Refused,
        SignalTimeout,
        TooFewReplies,
    )
    from .messaging._requests._gather_call import Replies, Reply
    from .peers import Peer, PeerId, PeerView
    from .runtime._node import Node
    from .runtime._run_entry_point import run
    from .transports._stream_specs import StreamLimits

__all__ = [
    "Agent",
    "AgentBusError",
    "AgentDescription",
    "AllFailed",
    "Answer",
    "Answers",
    "Backoff",
    "BehaviorDescription",
    "Busy",
    "Context",
    "DeadlineExceeded",
    "Delivery",
    "Endpoint",
    "FailedWork",
    "HandlerFailed",
    "Message",
    "NoBids",
    "NoResponders",
    "Node",
    "NotConnected",
    "Peer",
    "PeerId",
    "PeerView",
    "Refused",
    "Replies",
    "Reply",
    "SignalTimeout",
    "StreamLimits",
    "Supervision",
    "Time",
    "TooFewReplies",
    "competitive",
    "cooperative",
    "cron",
    "every",
    "field",
    "from_dict",
    "hybrid",
    "lifespan",
    "lowest_bid",
    "on",
    "on_final_failure",
    "on_start",
    "on_stop",
    "rpc",
    "run",
    "second_price",
    "stored_job",
    "to_dict",
]

if not TYPE_CHECKING:  # a type checker that saw `__getattr__` would accept every name
    import sys

    if sys.version_info < (3, 14):  # noqa: UP036 - pip checks this too, but not in a checkout
        raise ImportError(
            f"agentbus needs Python 3.14 or newer, and this is Python {sys.version.split()[0]}. Create an environment "
            "with a newer version, for example with `python3.14 -m venv .venv`."
        )

    from agentbus._support._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.agents._agent": ("Agent",),
            "agentbus.agents._behavior_specs": ("Backoff", "Endpoint"),
            "agentbus.agents._bidding_policies": ("competitive", "cooperative", "hybrid"),
            "agentbus.agents._handler_context": ("Context", "Delivery"),
            "agentbus.agents._decorators": ("every", "lifespan", "on", "on_start", "on_stop", "rpc"),
            "agentbus.agents._final_failure": ("FailedWork", "on_final_failure"),
            "agentbus.agents._agent_description": ("AgentDescription", "BehaviorDescription"),
            "agentbus.agents._streamed_replies": ("Answer", "Answers"),
            "agentbus.agents._supervision": ("Supervision",),
            "agentbus.bidding._award_rules": ("lowest_bid", "second_price"),
            "agentbus.declared._annotation_to_protobuf": ("Time", "field"),
            "agentbus.declared._dict_conversion": ("from_dict", "to_dict"),
            "agentbus.declared._message_base_class": ("Message",),
            "agentbus.entities._cron._decorator": ("cron",),
            "agentbus.errors": (
                "AgentBusError",
                "AllFailed",
                "Busy",
                "DeadlineExceeded",
                "HandlerFailed",
                "NoBids",
                "NoResponders",
                "NotConnected",
                "Refused",
                "SignalTimeout",
                "TooFewReplies",
            ),
            "agentbus.messaging._requests._gather_call": ("Replies", "Reply"),
            "agentbus.peers": ("Peer", "PeerId", "PeerView"),
            "agentbus.runtime._node": ("Node",),
            "agentbus.runtime._run_entry_point": ("run",),
            "agentbus._turns._stored_jobs": ("stored_job",),
            "agentbus.transports._stream_specs": ("StreamLimits",),
        },
    )

    def __dir__():
        return sorted({*globals(), *__all__})
