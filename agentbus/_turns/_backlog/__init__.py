"""The waiting turns of a method with priorities, tenants or a limit. Other programs never import this package.

Design decisions:

* A host that has no free slot stores a small record, and returns the event to the log with a delay. Any host continues
  that delivery after it has deleted the record by compare-and-set. No leader reads ahead, so nothing fails over. The
  event stays at the method's only consumer, so a release can add or remove `priority=`. Subjects for priority levels
  would give tenants no fairness. See `_service` and `transports/_demand`.
* Each host has its own `Line` of all records. If every host alternates between tenants, the fleet does too. See
  `_service`.
* Only a few turns of each priority and tenant approach a limit at once. A record is much cheaper than starting, parking
  and replaying a turn, and the slots stay free for urgent turns. See `_pacing`.
* Jobs and events enter a `Line` only if they have a rank, or a deadline that lets them overtake other work. Other work
  keeps its order and its speed. See `runtime/_behaviors/_ranked_mailbox`.
"""

from ._service import TurnBacklog

__all__ = ["TurnBacklog"]
