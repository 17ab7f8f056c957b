"""Decides whether a release may continue with a stored state, for checkpointed agents, singletons and entities.

Stored state records the declarations that have started with it. A starting release compares its own declaration with
that history. It then continues, or it refuses to start and changes nothing. A new declaration is recorded in
`AgentRunner.node_started`, so a release whose node fails to start leaves no trace.

Each kind of agent stores the history in the same write as the data that depends on it, so this package does no I/O.
"""

from ._codec import decode_history, encode_history
from ._comparison import Comparison, compare
from ._model import Declaration, History, Reader, with_started
from ._refusal import Refusal, ReleaseRefused, discard_hint

__all__ = [
    "Comparison",
    "Declaration",
    "History",
    "Reader",
    "Refusal",
    "ReleaseRefused",
    "compare",
    "decode_history",
    "discard_hint",
    "encode_history",
    "with_started",
]
