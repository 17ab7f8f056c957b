"""How a fleet agrees that an agent is faulty: by a quorum of witnesses on different nodes that have each checked it."""

from ._config import VerdictConfig
from ._machine import Quorum
from ._model import Accuse, Case, Convict, Finding, Found, Publish, Reproduce, Verdict, Vote, Witness

__all__ = [
    "Accuse",
    "Case",
    "Convict",
    "Finding",
    "Found",
    "Publish",
    "Quorum",
    "Reproduce",
    "Verdict",
    "VerdictConfig",
    "Vote",
    "Witness",
]
