"""Turn the symptoms that are found into a list with one entry for each cause. This module does no I/O.

One bug shows in several ways: its handler fails, its events are retried, and they become dead letters. Each symptom
therefore names the problems that would explain it. If one of those problems exists, the symptom is listed as its
effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from ._problem_definitions import DEFINITIONS, ProblemDefinition

SETTLE_S = 2.5
"""A new problem is reported after this many seconds, in which the next poll may find its cause."""
RECOVERY_S = 15.0
"""After a cause has ended, its effects have this many seconds to end too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that needs attention.

    Attributes:
        key: The kind, a slash and the subject. The key stays the same while the problem lasts, and so does the title
            unless the scope changes.
        scope: How far an incident has spread, or an empty string. Each new scope gets a notification.
        escalations: How often an incident has worsened. Each escalation gets a notification.
        since_s: When the problem started, or 0 if only the tracker can know that.
        after_s: If the start was not observed, the last time at which the problem certainly did not exist, or else 0.
        latest_s: When a repeated failure last occurred, or 0.
        recovered: Whether the failing code has worked since it was deployed again or retried.
        count: How often it has occurred, or how much it affects.
        error, stack: The latest error, or other details.
        view: The name and the parameters of the dashboard's view with the details.
        own_remedy, own_for_s: These replace the values of the definition.
        causes: The keys of the problems that would explain this one, the most likely first.
        cause: The key of the problem at the root of those, or an empty string. The tracker sets this.
        reported: Whether the problem gets a notification and an alert. The tracker sets this if the problem has had no
            known cause for `SETTLE_S`. A loss is reported even if its cause is known.
    """

    key: str
    title: str
    view: tuple[str, dict[str, str]] = field(default_factory=lambda: ("broker", {}))
    since_s: float = 0.0
    after_s: float = 0.0
    latest_s: float = 0.0
    recovered: bool = False
    count: int = 1
    error: str = ""
    stack: str = ""
    agent: str = ""
    scope: str = ""
    escalations: int = 0
    own_remedy: str = ""
    own_for_s: float = 0.0
    causes: tuple[str, ...] = ()
    cause: str = ""
    reported: bool = False

    @property
    def kind(self) -> str:
        return self.key.partition("/")[0]

    @property
    def definition(self) -> ProblemDefinition:
        return DEFINITIONS[self.kind]

    @property
    def remedy(self) -> str:
        return self.own_remedy or self.definition.remedy

    @property
    def amount(self) -> str:
        unit = self.definition.unit
        if not unit or not self.count:
            return ""
        return f"{'at least ' * (self.kind == 'lost')}{self.count:,} {unit}{'s' * (self.count != 1)}"

    @property
    def summary(self) -> str:
        """The title with the amount."""
        return f"{self.title} ({self.amount})" if self.amount else self.title

    @property
    def description(self) -> str:
        """The summary and the first details, on one line."""
        details = (f"{line.removesuffix('.')}." for line in self.error.splitlines()[:3] if line)
        return " ".join((f"{self.summary}.", *details))


def setup_problem(area: str, sentence: str, remedy: str) -> Problem:
    """Describe a defect in the setup of a realm. The areas are permissions, exports, server, stream and node."""
    return Problem(key=f"setup/{area}/{sentence}", title=sentence.removesuffix("."), own_remedy=remedy)


@dataclass(slots=True)
class _Symptom:
    """What the tracker remembers while a symptom is found.

    Attributes:
        since_s: The start that is shown. It ignores the jitter of starts that are computed from ages.
        delay_from_s: The time from which the delay of the problem counts.
        explained: When the symptom last had a cause, and its count then.
    """

    since_s: float
    delay_from_s: float
    explained: tuple[float, int] | None = None

    def is_aftermath(self, problem: Problem, now_s: float) -> bool:
        """Return whether the symptom is only what is left of a cause that has ended."""
        if self.explained is None or problem.kind == "lost":
            return False
        at_s, count = self.explained
        if problem.kind == "incident" and problem.count > count:
            return False  # It has spread to a node that the cause does not explain.
        return now_s - at_s < RECOVERY_S or (problem.definition.remembered and problem.count <= count)


class ProblemTracker:
    """Follows the symptoms from one poll to the next."""

    def __init__(self) -> None:
        self._known: dict[str, _Symptom] = {}
        self._causeless_s: dict[str, float] = {}  # since when each listed problem has had no known cause

    def update(
        self, symptoms: Iterable[Problem], now_s: float, *, first_look: bool, dismissed: Mapping[str, float]
    ) -> list[Problem]:
        """Return the problems that have lasted long enough, the severe ones first, and among those the newest first.

        Args:
            first_look: Whether the facts were not watched until now. A problem may then have lasted for any time.
            dismissed: When each problem was dismissed. It stays hidden, with its effects, unless it starts again.
        """
        found = {each.key: each for each in symptoms}
        self._known = known = {
            key: self._known.get(key) or _Symptom(each.since_s or now_s, each.since_s if first_look else now_s)
            for key, each in found.items()
        }
        lasting = {
            key: each
            for key, each in found.items()
            if (delay_s := each.own_for_s or each.definition.for_s) <= 0 or now_s - known[key].delay_from_s >= delay_s
        }
        over = {
            key for key, each in lasting.items() if _root(key, lasting) == key and known[key].is_aftermath(each, now_s)
        }
        hidden = over | {key for key, at_s in dismissed.items() if key in lasting and lasting[key].since_s <= at_s}
        listed: list[Problem] = []
        for key, each in lasting.items():
            if (root := _root(key, lasting)) != key and root not in over:
                known[key].explained = now_s, each.count
            elif root in over and not known[key].is_aftermath(each, now_s):
                root = key
            if key not in hidden and (root not in hidden or each.kind == "lost"):
                cause = "" if root == key or root in hidden else root
                listed.append(replace(each, cause=cause, since_s=known[key].since_s))
        candidates = (each.key for each in listed if not each.cause or each.kind == "lost")
        self._causeless_s = {key: self._causeless_s.get(key, now_s) for key in candidates}
        settled = {key for key, since_s in self._causeless_s.items() if now_s - since_s >= SETTLE_S}
        listed = [replace(each, reported=True) if each.key in settled else each for each in listed]
        return sorted(listed, key=_rank)


def _rank(problem: Problem) -> tuple[bool, bool, bool, float]:
    """Approvals come last, because thousands may wait, and would push other problems off the end of a list."""
    return problem.kind != "broker", not problem.definition.severe, problem.kind == "approval", -problem.since_s


def _root(key: str, problems: Mapping[str, Problem]) -> str:
    """Follow the causes of a problem as far as they exist. In a cycle, the smallest key is the root."""
    path = [key]
    while cause := next((each for each in problems[path[-1]].causes if each in problems and each != path[-1]), ""):
        if cause in path:
            return min(path[path.index(cause) :])
        path.append(cause)
    return path[-1]
