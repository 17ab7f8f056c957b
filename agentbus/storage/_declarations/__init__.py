"""The declarations of the releases of an entity or a checkpointed agent, and the refusal of a release.

Stored state records the declarations that have started with it. A starting release compares its own declaration with
that history. It then continues, or it refuses to start and changes nothing. A new declaration is recorded in
`AgentRunner.node_started`, so a release whose node fails to start leaves no trace.

The history is stored in the record of types, so this package does no I/O.
"""

from ._codec import decode_history, encode_history
from ._model import Declaration, History, Reader, with_started
from ._refusal import Refusal, ReleaseRefused

__all__ = [
    "Declaration",
    "History",
    "Reader",
    "Refusal",
    "ReleaseRefused",
    "decode_history",
    "encode_history",
    "with_started",
]
