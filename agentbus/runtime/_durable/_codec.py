"""The stored records with which a release compares its durable handlers."""

from __future__ import annotations

from ...wire.v1.entities_pb2 import AgentHandlers, EntityField, EventFields, OutcomeFields

__all__ = ["AgentHandlers", "EntityField", "EventFields", "OutcomeFields"]
