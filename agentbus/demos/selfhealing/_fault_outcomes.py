"""Measure each fault from the timeline: the times to detection and recovery, and the false alarms. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from math import inf

from ._timeline import Injection, RunEvent, RunEventKind, RunTimeline

UNDER_WAY_S = 0.25
"""A commit that is seen within this many seconds of a broker's death may have been stored before that death."""
VERDICTS = {
    "kill": frozenset({RunEventKind.FAILED}),
    "stop": frozenset({RunEventKind.FAILED}),
    "partition": frozenset({RunEventKind.FAILED}),
    "lie": frozenset({RunEventKind.CONVICTED}),
    "slow": frozenset({RunEventKind.CONVICTED, RunEventKind.FAILED}),
    "broker": frozenset({RunEventKind.LINK_LOST}),
}
"""The events that show that each kind of fault was detected. A dead broker is noticed by its clients."""
ANEW = frozenset({"lie", "slow"})
"""The faults that end only when the victim restarts."""
FRAMED = frozenset({"lying", "false-accuser"})
"""Verdicts that a lack of CPU time cannot explain, because they concern an agent's results and not its timing."""
BELIEFS = frozenset({RunEventKind.FAILED, RunEventKind.LEFT, RunEventKind.JOINED})


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultOutcome:
    """The measurements of one fault. Times are seconds since the fault took effect, or None if the step is missing.

    Attributes:
        fault: the fault.
        from_s: when the fault took effect, in seconds since the start of the run. A lie takes effect with the first
            wrong score that is committed.
        detect_s: the time until each victim was detected by at least one node.
        agree_s: the time until all other nodes knew of all victims.
        recover_s: the time until each affected shard had a result from a successor.
        return_s: the time until the victims worked again, and the other nodes knew it.
        replayed: how many committed records were computed again.
        false_alarms: how many healthy nodes were blamed.
        framed: how many of those were convicted of lying or of false accusations.
        fenced: how many victims noticed that another agent owns their shard.
        blamed: the first accusation against each healthy node.
        leases_lost: how many shards healthy agents have lost.
        wrong: how many faulty agents published a wrong result, including earlier liars that had had no chance to.
        each_s: the time to detection for each detected victim. For a liar, it counts from that liar's first wrong
            score.
    """

    fault: Injection
    from_s: float | None
    detect_s: float | None = None
    agree_s: float | None = None
    recover_s: float | None = None
    return_s: float | None = None
    replayed: int = 0
    false_alarms: int = 0
    framed: int = 0
    fenced: int = 0
    blamed: tuple[str, ...] = ()
    leases_lost: int = 0
    wrong: int = 0
    each_s: Mapping[str, float] = field(default_factory=dict[str, float])

    @property
    def healed(self) -> bool:
        """Whether all steps have happened and no honest agent was convicted.

        A frozen agent must also have been fenced.
        """
        steps = (self.detect_s, self.recover_s, self.return_s)
        return None not in steps and not self.framed and (self.fault.kind != "stop" or self.fenced > 0)


def outcomes(timeline: RunTimeline) -> list[FaultOutcome]:
    """Measure every fault of a run."""
    return [outcome(timeline, fault) for fault in timeline.faults]


def outcome(timeline: RunTimeline, fault: Injection) -> FaultOutcome:
    """Measure one fault from the events so far."""
    return _FaultAnalysis(timeline.nodes, fault, timeline.window(fault), _still_at_it(timeline, fault)).outcome()


def _still_at_it(timeline: RunTimeline, fault: Injection) -> frozenset[str]:
    """Return the agents that an earlier fault has made lie or slow down, and that have not restarted since."""
    guilty: set[str] = set()
    for event in timeline.events:
        if event.at_s >= fault.at_s:
            break
        if event.what is RunEventKind.INJECTED and event.text in ANEW:
            guilty.add(event.about)
        elif event.what is RunEventKind.STARTED:
            guilty.discard(event.who)
    return frozenset(guilty)


class _FaultAnalysis:
    """Analyses the events between one fault and the next."""

    def __init__(
        self, nodes: Sequence[str], fault: Injection, events: Sequence[RunEvent], still_at_it: Set[str]
    ) -> None:
        self.fault = fault
        self.guilty = still_at_it | set(fault.victims)
        self.events = events
        self.victims = frozenset(fault.victims)
        self.others = frozenset(nodes) - self.victims
        self.from_s = self._takes_effect_s()

    def outcome(self) -> FaultOutcome:
        alarms = [
            event for event in self._of(RunEventKind.FAILED, RunEventKind.CONVICTED) if event.about not in self.guilty
        ]
        framed = {event.about for event in alarms if event.what is RunEventKind.CONVICTED and event.text in FRAMED}
        blamed = {event.about: event.sentence() for event in reversed(alarms)}
        replayed = sum(event.records for event in self._of(RunEventKind.CLAIMED))
        fenced = {event.who for event in self._of(RunEventKind.FENCED, RunEventKind.REFUSED)} & self.victims
        if self.from_s is None:
            return FaultOutcome(
                fault=self.fault, from_s=None, false_alarms=len(blamed), framed=len(framed), replayed=replayed
            )
        return FaultOutcome(
            fault=self.fault,
            from_s=self.from_s,
            detect_s=self._since(self._detected_s()),
            agree_s=self._since(self._agreed_s()),
            recover_s=self._since(self._recovered_s()),
            return_s=self._since(self._returned_s()),
            replayed=replayed,
            false_alarms=len(blamed),
            framed=len(framed),
            fenced=len(fenced),
            blamed=tuple(blamed.values()),
            leases_lost=sum(1 for event in self._of(RunEventKind.FENCED) if event.who in self.others),
            wrong=len({event.who for event in self._of(RunEventKind.COMMITTED) if not event.right} & self.guilty),
            each_s=self._each_s(),
        )

    # -- steps -----------------------------------------------------------------------------------------------------

    def _takes_effect_s(self) -> float | None:
        return self._first_wrong_s(self.victims) if self.fault.kind == "lie" else self.fault.at_s

    def _first_wrong_s(self, liars: Set[str]) -> float | None:
        wrong = (event for event in self._of(RunEventKind.COMMITTED) if event.who in liars and not event.right)
        return next((event.at_s for event in wrong), None)

    def _detected_s(self) -> float | None:
        found = self._found()
        if self.fault.kind == "broker":
            return min(found.values(), default=None)
        return _last(
            min((at_s for (_, about), at_s in found.items() if about == v), default=None) for v in self.victims
        )

    def _each_s(self) -> dict[str, float]:
        found = self._found()
        each: dict[str, float] = {}
        for victim in self.guilty if self.fault.kind == "lie" else self.victims:
            from_s = self._first_wrong_s({victim}) if self.fault.kind == "lie" else self.fault.at_s
            found_s = min((at_s for (_, about), at_s in found.items() if about == victim), default=None)
            if from_s is not None and found_s is not None:
                each[victim] = found_s - from_s
        return each

    def _agreed_s(self) -> float | None:
        if self.fault.kind == "broker":
            return None  # there is nothing to agree on
        found = self._found()
        return _last(found.get((who, about)) for who in self.others for about in self.victims)

    def _found(self) -> Mapping[tuple[str, str], float]:
        """Return when each other node learned of each victim."""
        found: dict[tuple[str, str], float] = {}
        for event in self._of(*VERDICTS[self.fault.kind]):
            if event.who in self.others and (event.about in self.guilty or event.what is RunEventKind.LINK_LOST):
                found.setdefault((event.who, event.about), event.at_s)
        return found

    def _recovered_s(self) -> float | None:
        return _last(self._succeeded_s(shard) for shard in self.fault.shards)

    def _succeeded_s(self, shard: int) -> float | None:
        """Return when a shard first had a correct commit by another agent, or by a restarted or released victim."""
        assert self.from_s is not None
        earliest_s = self.from_s + (UNDER_WAY_S if self.fault.kind == "broker" else 0.0)
        anew: set[str] = set()
        for event in self.events:
            if event.what is RunEventKind.STARTED:
                anew.add(event.who)
            if (
                event.what is not RunEventKind.COMMITTED
                or event.shard != shard
                or not event.right
                or event.at_s < earliest_s
            ):
                continue
            if event.who not in self.victims or event.who in anew or self._is_lifted(event.at_s):
                return event.at_s
        return None

    def _returned_s(self) -> float | None:
        if self.fault.kind == "broker":
            up_s = next((event.at_s for event in self._of(RunEventKind.BROKER_UP)), None)
            links = {event.who: event for event in self._until_healed(RunEventKind.LINK_LOST, RunEventKind.LINK_BACK)}
            return _last(
                [up_s, *(link.at_s if link.what is RunEventKind.LINK_BACK else None for link in links.values())]
            )
        return _last(self._back_s(victim) for victim in self.victims)

    def _back_s(self, victim: str) -> float | None:
        """Return when a victim worked again, and every node that had given it up knew that."""
        own = [event for event in self._until_healed(RunEventKind.ENDED, RunEventKind.UP) if event.who == victim]
        beliefs = {
            event.who: event
            for event in self._until_healed(*BELIEFS)
            if event.about == victim and event.who in self.others
        }
        if self.fault.kind in ANEW and not own:
            return None  # The victim has not restarted, so it is still faulty.
        if (own and own[-1].what is RunEventKind.ENDED) or any(
            last.what is not RunEventKind.JOINED for last in beliefs.values()
        ):
            return None
        times = [event.at_s for event in (*own[-1:], *beliefs.values())]
        if self.fault.kind in ("stop", "partition"):
            if self.fault.lifted_s is None:
                return None
            times.append(self.fault.lifted_s)
        return max(times, default=None)

    # -- inside ----------------------------------------------------------------------------------------------------

    def _of(self, *kinds: RunEventKind) -> Iterable[RunEvent]:
        return (event for event in self.events if event.what in kinds)

    def _until_healed(self, *kinds: RunEventKind) -> Iterable[RunEvent]:
        """Return the events until the fault was healed. On a busy machine, a node may be suspected again afterwards."""
        healed_s = inf if self.fault.healed_s is None else self.fault.healed_s
        return (event for event in self._of(*kinds) if event.at_s <= healed_s)

    def _is_lifted(self, at_s: float) -> bool:
        return self.fault.lifted_s is not None and at_s >= self.fault.lifted_s

    def _since(self, at_s: float | None) -> float | None:
        return None if at_s is None or self.from_s is None else max(0.0, at_s - self.from_s)


def _last(times: Iterable[float | None]) -> float | None:
    """Return the latest time, or None if a time is missing or there are no times."""
    found = list(times)
    known = [at_s for at_s in found if at_s is not None]
    return max(known, default=None) if len(known) == len(found) else None
