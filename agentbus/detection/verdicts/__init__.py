"""The quorum protocol that convicts a faulty agent once witnesses on enough nodes have each checked the fault."""

from ._config import VerdictConfig
from ._machine import Quorum
from ._model import Case, Finding, Verdict

__all__ = ["Case", "Finding", "Quorum", "Verdict", "VerdictConfig"]
