"""The declared types whose package came from the name of their file, and that no warning has named yet."""

from __future__ import annotations

unreported: set[str] = set()
"""Full names. `Message` adds to the set, and the first use of a type over NATS removes the type."""
