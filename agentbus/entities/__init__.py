"""Entities: one durable agent for each order, customer or device.

An `Entity` class has a state for each key. Each handler is a transaction over the state, the reminders and the
outgoing durable events of one key. The keys are distributed over all running copies of the class.
"""

from __future__ import annotations

from ._context import EntityContext
from ._entity import Entity, reminder
from ._reminders import PendingReminder
from ._state_reader import read_states
from ._timeline import read_timeline

__all__ = ["Entity", "EntityContext", "PendingReminder", "read_states", "read_timeline", "reminder"]
