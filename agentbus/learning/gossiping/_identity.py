"""Decides whether another peer belongs to the same experiment. No I/O.

A late peer takes over the model of the others, so a new experiment must not join peers that are left from an old one.
A run is therefore identified by the plans with which it started. Peers that start together may have different plans,
such as fewer epochs on a slow machine, but a later peer needs one of those plans.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from .._layout import Layout, order
from ._codec import GossipIdentity, short_hash
from ._shared_model import SharedModel


class Identity:
    """The identity of one peer's run.

    Args:
        plan: the peer's own plan. Only hashes of its values leave the peer.
        model: the peer's model.

    Attributes:
        plan: the hash of the peer's own plan.
        plans: the hashes of all plans that belong to the run.
        settled: whether the peer has the frozen arrays of the run.
    """

    def __init__(self, plan: Mapping[str, Any], model: SharedModel) -> None:
        self._values = {name: short_hash(_canonical(value)) for name, value in plan.items()}
        self._model = model
        self.plan = short_hash(repr(sorted(self._values.items())))
        self.plans = {self.plan}
        self.settled = False

    def message(self, begun: bool) -> GossipIdentity:
        """Describe this peer to another peer."""
        return GossipIdentity(
            layout=self._model.layout.to_json(),
            hashes=self._model.hashes,
            plan=self._values,
            plans=sorted(self.plans),
            begun=begun,
            settled=self.settled,
        )

    def difference(self, other: GossipIdentity, begun: bool) -> str:
        """Return why the other peer cannot belong to this run, or an empty string."""
        try:
            theirs, ours = Layout.from_json(other.layout), self._model.layout
            if theirs.forms != ours.forms or len(other.hashes) != len(ours.forms):
                return "its model has other shapes"
            places = order(theirs.names, ours.names)
        except ValueError:
            return "its arrays have other names"
        if places is not None and places != sorted(places):
            return "its arrays are in another order"
        if (begun or other.begun) and self.plans.isdisjoint(other.plans):
            names = sorted({name for name, _ in self._values.items() ^ dict(other.plan).items()})
            return f"its plan differs in {', '.join(names)}"
        return ""

    def accept(self, other: GossipIdentity | None) -> list[str]:
        """Add a peer without a `difference` to the run; None stands for a peer of version 0.1. Returns warnings."""
        model = self._model
        if other is None:
            model.thaw(model.layout.frozen)
            return []
        warnings: list[str] = []
        if self.plans.isdisjoint(other.plans):
            warnings.append("a learner with another plan starts together with this learner, and their models are mixed")
        self.plans.update(other.plans)
        model.thaw(Layout.from_json(other.layout).shared)
        if any(other.hashes[place] != model.hashes[place] for place in model.layout.shared):
            warnings.append("a learner has other start weights, and the run continues because everything else is equal")
        return warnings


def _canonical(value: object) -> str:
    """Return a string that is equal for equal values in every process."""
    try:
        return json.dumps(value, sort_keys=True, default=_plain)
    except (TypeError, ValueError):  # a dictionary with unusual keys, or a cycle
        return type(value).__qualname__


def _plain(value: Any) -> object:
    """Arrays count by their numbers, functions and classes by their names, and other objects by their classes."""
    if hasattr(value, "tolist") and not isinstance(value, type):
        return value.tolist()
    return getattr(value, "__qualname__", type(value).__qualname__)
