"""Compares a starting declaration with the declarations that have started before."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations

from ._model import Declaration, History, Reader
from ._refusal import Refusal

_SAME_HANDLER: tuple[Callable[[Reader, Reader], bool], ...] = (
    lambda old, new: old == new,
    lambda old, new: (old.type, old.topic) == (new.type, new.topic),
    lambda old, new: old.consumer == new.consumer or old.overlaps(new),
)
"""The signs that a reader replaces another one, strongest first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The result of `compare`.

    Attributes:
        refusal: Why the release must not start, or None.
        rollback: Whether the declaration has started before, and another one has started since.
        predecessors: For each reader with a durable name, the readers whose positions it continues from, and the last
            declaration with those readers. A reader without an entry is new.
    """

    refusal: Refusal | None = None
    rollback: bool = False
    predecessors: dict[Reader, tuple[list[Reader], Declaration]] = field(
        default_factory=dict[Reader, tuple[list[Reader], Declaration]]
    )


def compare(history: History, starting: Declaration, *, upgrades: bool, downgrades: bool = False) -> Comparison:
    """Decide how a release continues. `upgrades` and `downgrades` say whether its class converts other versions."""
    if not history:
        return Comparison()
    stored = history[-1].version
    if stored != starting.version and not (upgrades if stored < starting.version else downgrades):
        return Comparison(refusal=_other_version(stored, starting))
    predecessors: dict[Reader, tuple[list[Reader], Declaration]] = {}
    known = {reader.consumer for each in history for reader in each.readers}
    for index, earlier in reversed(list(enumerate(history))):
        later = history[index + 1 :]
        pairs = {
            new: found
            for new, found in _pair(_not_replaced(earlier, later), starting).items()
            if new not in predecessors
            # A handler that an earlier release has removed returns only under a name that is known.
            and (not later or new.consumer in known or any(_shares_name(old, new) for old in found))
        }
        if refusal := next(_conflicts(pairs, has_consumers=earlier.kind == starting.kind == "checkpointed"), None):
            return Comparison(refusal=refusal)
        predecessors |= {new: (found, earlier) for new, found in pairs.items()}
    return Comparison(rollback=starting in history[:-1], predecessors=predecessors)


def _not_replaced(earlier: Declaration, later: History) -> list[Reader]:
    """Return the readers of a declaration whose positions no later declaration has taken over."""
    replaced = {old for each in later for found in _pair(earlier.readers, each).values() for old in found}
    return [old for old in earlier.readers if old not in replaced]


def _pair(earlier: Sequence[Reader], starting: Declaration) -> dict[Reader, list[Reader]]:
    """Return the earlier readers that each starting reader may replace."""
    pairs: dict[Reader, list[Reader]] = {}
    for is_same in _SAME_HANDLER:
        free = [old for old in earlier if not any(old in taken for taken in pairs.values())]
        unpaired = [new for new in dict.fromkeys(starting.readers) if new.durable and new not in pairs]
        matches = [(old, new) for new in unpaired for old in free if is_same(old, new)]
        named = [match for match in matches if _shares_name(*match)]
        for old, new in matches:
            outranked = any(
                (old == other_old and _are_rivals(new, other_new)) or (new == other_new and _are_rivals(old, other_old))
                for other_old, other_new in named
            )
            if (old, new) in named or not outranked:
                pairs.setdefault(new, []).append(old)
    return pairs


def _shares_name(old: Reader, new: Reader) -> bool:
    return old.durable == new.durable or (bool(old.method) and old.method == new.method)


def _are_rivals(one: Reader, other: Reader) -> bool:
    """Return whether two readers of one declaration have separate positions for the same events."""
    return one.durable != other.durable and one.overlaps(other)


def _conflicts(pairs: dict[Reader, list[Reader]], *, has_consumers: bool) -> Iterator[Refusal]:
    remedy = "Rename one durable name in each release, and add or remove the other handler in a release of its own."
    for new, found in pairs.items():
        for one, other in combinations(found, 2):
            if _are_rivals(one, other):
                names = f"{one.durable!r} and {other.durable!r}"
                yield Refusal(f"the durable name {new.durable!r} could continue from both {names}", remedy)
        for old in found:
            if has_consumers and old.consumer == new.consumer and old != new:
                yield _other_topic(old, new)
    for one, other in combinations(pairs, 2):
        for old in pairs[one]:
            if old in pairs[other] and _are_rivals(one, other):
                names = f"{one.durable!r} and {other.durable!r}"
                yield Refusal(f"both {names} could be the new name of the durable name {old.durable!r}", remedy)


def _other_topic(old: Reader, new: Reader) -> Refusal:
    return Refusal(
        f"the consumer {old.consumer!r} reads the topic {old.topic!r}, and the class has {new.topic!r}",
        f'Change the durable name too, as in durable="{new.durable}-2". No event is then handled twice.',
    )


def _other_version(stored: int, starting: Declaration) -> Refusal:
    noun = "state" if starting.kind == "entity" else "checkpoint"
    cause = f"the stored state is of version {stored}, and the class has {noun}_version = {starting.version}"
    if stored < starting.version:
        return Refusal(cause, f"Write upgrade_{noun}(self, state, version), which returns the state in its new format.")
    if starting.kind == "entity":
        return Refusal(
            cause,
            f"Run a release with state_version = {stored}. To return to the earlier format, set state_version = "
            f"{stored + 1}, and convert the state back in upgrade_state. Unused keys may still have any earlier "
            "version, so upgrade_state must check its `version` argument and handle each of them.",
        )
    return Refusal(
        cause,
        "Write downgrade_checkpoint(self, state, version), which returns the state in this release's format. To use "
        "an earlier state instead, run `agentbus checkpoint restore`.",
    )
