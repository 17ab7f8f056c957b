"""Private data analysis: questions and programs travel, and the data stays with its owner."""

from __future__ import annotations

__all__: list[str] = []
