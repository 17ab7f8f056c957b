"""All situations in which the explorer skips a check.

An exemption either quotes the manual, or describes a known defect. The fix for such a defect deletes its exemption.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Exemption:
    """`reason` is a quotation from `page` in docs/guides. Without a page, it describes a defect."""

    reason: str
    page: str = ""

    def applies(self, condition: object) -> bool:
        """Return the condition. The call marks the place that the exemption affects."""
        return bool(condition)


# Documented limits.

REDELIVERY = Exemption(
    "An event can arrive again if the handling process or the broker crashed just after the handler returned",
    "events.md",
)
DEAD_LETTER = Exemption("After its last attempt, an event moves to the dead letter queue", "events.md")
PAUSED_LOCK_HOLDER = Exemption("unless its event loop is blocked or its process is paused", "requests.md")
THREE_DEATHS = Exemption("Three workers have died while running the job", "jobs.md")
UNKNOWN_OUTCOME = Exemption("fails with an unknown outcome, and is not sent again", "entities.md")
