"""Content on its way between nodes: who has it, which piece of it comes from whom, and how fast."""

from ._downloader import Fetch
from ._service import Exchange

__all__ = ["Exchange", "Fetch"]
