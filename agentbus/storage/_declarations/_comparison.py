"""Compares a starting declaration with the declarations that have started before."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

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
        predecessors: For each reader with a durable name, the reader whose position it continues from, and the last
            declaration with that reader. A reader without an entry is new.
    """

    refusal: Refusal | None = None
    rollback: bool = False
    predecessors: dict[Reader, tuple[Reader, Declaration]] = field(
        default_factory=dict[Reader, tuple[Reader, Declaration]]
    )


def compare(history: History, starting: Declaration, *, upgrades: bool, downgrades: bool = False) -> Comparison:
    """Decide how a release continues. `upgrades` and `downgrades` say whether its class converts other versions."""
    if not history:
        return Comparison()
    stored = history[-1].version
    if stored != starting.version and not (upgrades if stored < starting.version else downgrades):
        return Comparison(refusal=_other_version(stored, starting))
    predecessors: dict[Reader, tuple[Reader, Declaration]] = {}
    for index, earlier in reversed(list(enumerate(history))):
        for new, candidates in _pair(_not_replaced(earlier, history[index + 1 :]), starting).items():
            if new in predecessors:
                continue
            if len({each.durable for each in candidates}) > 1:
                return Comparison(refusal=_merged(new, candidates))
            old = candidates[0]
            if earlier.kind == starting.kind == "checkpointed" and old.consumer == new.consumer and old != new:
                return Comparison(refusal=_other_topic(old, new))
            predecessors[new] = old, earlier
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
        for new in starting.readers:
            if new.durable and new not in pairs and (found := [old for old in free if is_same(old, new)]):
                pairs[new] = found
    return pairs


def _merged(new: Reader, candidates: list[Reader]) -> Refusal:
    names = " and ".join(sorted({repr(each.durable) for each in candidates}))
    return Refusal(
        f"the durable name {new.durable!r} could continue from {names}, which have separate positions for {new.type}",
        "Keep one @on for each of the earlier topics, and rename one durable name in each release. A method can have "
        "several @on decorators.",
    )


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
            f"{stored + 1}, and convert the state back in upgrade_state.",
        )
    return Refusal(
        cause,
        "Write downgrade_checkpoint(self, state, version), which returns the state in this release's format. To use "
        "an earlier state instead, run `agentbus checkpoint restore`.",
    )
