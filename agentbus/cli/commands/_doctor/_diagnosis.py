"""A finding of ``agentbus doctor``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """Something that a realm lacks. The kinds are expiry, permissions, exports, server, stream, durable and node."""

    kind: str
    problem: str
    remedy: str
