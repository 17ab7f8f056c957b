"""Entities: one durable agent for each order, customer or device.

An `Entity` class has a state for each key. Each handler is a transaction over the state, the reminders and the
outgoing durable events of one key. The keys are distributed over all running copies of the class.

A copy holds some of the partitions of its class. Each key with unfinished work has a *lane*, which runs one handler at
a time. A handler produces an *outcome*, and many outcomes share one commit. Lanes and partitions change only through
their own methods. ``tests/entities/test_structure.py`` checks this rule, and also checks that the modules have no
import cycle.

Start reading at `_service`. In each step, the modules that decide do no I/O:

* Take and release partitions: `_placement` and `_handover` decide, and `_service` and `_takeover` act.
* Detect failed copies, with one heartbeat for each node: `_placement` decides, and `_node_heartbeat` and `_heartbeats`
  act.
* Follow the log while idle, with one poll for each node: `_renewals` decides, and `_log_poll` acts.
* Put events, reminders and requests in order: `_machine` and `_partition_header` decide, and `_intake`, `_refilling`
  and `_routing` act. `_reads` and `_skipping` bypass a blocked lane.
* Count the occurrences of a repeating reminder: `_schedules` and `_reminders` decide, and `_occurrences` acts.
* Run handlers, and retry them: `_changes` and `_attempts` decide, and `_scheduler` acts. `_receipt_store` reads the
  receipts that identify repeated messages.
* Commit to the bucket, and then to the log: `_records` decides, and `_commits` acts.
* Store and read values that exceed one message: `_chunks` decides, and `_commits`, `_entry_reader` and `_large_events`
  act.
* Detect a rewound log or a corrected clock: `messaging/_durable/_log_witness` and `_clock` decide, and
  `messaging/_durable/_rewinds` and `_log_watch` act.

Where to look:

* Which receipts does a request to an entity leave? `_request_receipts` decides, `_room` finds the space, and
  `_large_replies` stores large replies.
* When does an entity's rollback need no operator? `_types` records the first use of each new type, and `_rollback`
  removes the unused types.
"""

from __future__ import annotations

from ._context import EntityContext
from ._entity import Entity, reminder
from ._reminders import PendingReminder
from ._state_reader import read_states
from ._timeline import read_timeline

__all__ = ["Entity", "EntityContext", "PendingReminder", "read_states", "read_timeline", "reminder"]
