"""Say which sources of a view could not be read, so that the page does not take missing facts for an empty list."""

from __future__ import annotations

from ._network import NetworkFacts

SOURCES = {
    "broker": ("Broker",),
    "nodes": ("Agents",),
    "agent": ("Agents", "History"),
    "jobs": ("Jobs",),
    "conversations": ("Agents", "History"),
    "conversation": ("Agents", "History"),
    "search": ("Dead letters",),
    "turns": (),
    "turn": ("Agents", "History"),
    "key": (),
    "approvals": ("Approvals",),
    "dead-letters": ("Dead letters",),
    "dead-letter": ("Dead letters",),
    "history": ("History",),
}
"""The polled sources of each view. A view that reads turns or keys raises the errors of those reads itself."""


def unseen_sources(facts: NetworkFacts, view: str) -> list[str]:
    """Return the reasons why a view may be incomplete. The view of the problems has its own cards for them."""
    if view == "problems":
        return []
    if not facts.node.transport.connected:
        return ["This view cannot be read now, because the broker is not reachable."]
    return [reason for source in SOURCES[view] if (reason := facts.why_unread(source))]
