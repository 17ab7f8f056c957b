"""The quorum protocol that convicts a faulty agent once witnesses on enough nodes have each checked the fault."""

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
