"""Assign the limited places for stored profiles to the streams of a fleet. This module does no I/O.

A profile is stored under the number of its place, so no race between nodes can exceed the limit. When the places run
out, every metric keeps at least one profile, which the nodes without a place can copy.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import NamedTuple

from ._stored_profile import verified, with_checksum

PLACES = 1000
"""This many profiles and the index take less than 20 MiB."""
EXPIRY_S = 21 * 86_400
ABANDONED_S = 3 * 86_400
"""After this long without a save, even the last profile of a metric gives up its place if the place is needed."""
_ROW = struct.Struct("<H8s8sdB")


class ProfilePlace(NamedTuple):
    """A row of the index. `metric` and `node` are hashes, and `days` is how much the profile has learned."""

    number: int
    metric: bytes
    node: bytes
    saved_s: float
    days: int

    @property
    def owner(self) -> bytes:
        return self.metric + self.node


class ProfileIndex:
    """One node's view of the stored index. A damaged index counts as empty."""

    def __init__(self, data: bytes | None, node: str, clock_s: float) -> None:
        self._node = _hash(node)
        self._clock_s = clock_s
        body = verified(data or b"")
        rows = map(ProfilePlace._make, _ROW.iter_unpack(b"" if len(body) % _ROW.size else body))
        self._places = {each.owner: each for each in rows if each.number < PLACES}

    def encode(self) -> bytes:
        return with_checksum(b"".join(_ROW.pack(*each) for each in self._places.values()))

    def own(self, metric: str) -> ProfilePlace | None:
        return self._places.get(_hash(metric) + self._node)

    def sources(self, metric: str) -> list[ProfilePlace]:
        """Return the profiles of a metric: first this node's, and then the newest of the well-trained profiles."""
        wanted = _hash(metric)
        found = [each for each in self._places.values() if each.metric == wanted]
        newest_s = max((each.saved_s for each in found), default=0.0)
        most_days = max((each.days for each in found if newest_s - each.saved_s < 86_400), default=0)

        def rank(place: ProfilePlace) -> tuple[bool, bool, float]:
            return place.node == self._node, place.days >= most_days - 1, place.saved_s

        return sorted(found, key=rank, reverse=True)

    def claim(self, days: Mapping[str, int], live_nodes: Collection[str]) -> None:
        """Renew this node's places for the metrics in `days`, and take new places as far as possible."""
        live = {self._node, *map(_hash, live_nodes)}
        self._places = {key: each for key, each in self._places.items() if self._clock_s - each.saved_s < EXPIRY_S}
        free = sorted(set(range(PLACES)).difference(each.number for each in self._places.values()), reverse=True)
        counts = Counter(each.metric for each in self._places.values())
        for name, known_days in days.items():
            metric = _hash(name)
            replaced = self.own(name) or (None if free else self._dispensable(metric, counts, live))
            if replaced:
                del self._places[replaced.owner]
                counts[replaced.metric] -= 1
            elif not free:
                continue
            number = replaced.number if replaced else free.pop()
            self._places[metric + self._node] = ProfilePlace(number, metric, self._node, self._clock_s, known_days)
            counts[metric] += 1

    def _dispensable(self, metric: bytes, counts: Counter[bytes], live: set[bytes]) -> ProfilePlace | None:
        """Return the place that a new profile may take. The places are ordered by their last save."""
        abandoned_s = self._clock_s - ABANDONED_S
        for each in self._places.values():
            is_superseded = each.node not in live and (each.metric == metric or counts[each.metric] > 1)
            if is_superseded or each.saved_s < abandoned_s:
                return each
        if counts[metric]:
            return None
        return next((each for each in self._places.values() if counts[each.metric] > 1), None)


def _hash(name: str) -> bytes:
    return blake2b(name.encode(), digest_size=8).digest()
