"""Who has done something since the last look."""

from __future__ import annotations

from agentbus.observability._counters import AT_ONCE, CHANGED, LOOKS, ActivityTracker, AgentStatistics, Counters


class Counting:
    def __init__(self, name: str) -> None:
        self.name = name
        self.counters = Counters()
        self.queued = 0

    def events(self) -> int:
        return self.counters.events

    def statistics(self) -> AgentStatistics:
        behaviors = {"hear": self.counters.copy()}
        return AgentStatistics(name=self.name, state="running", restarts=0, queued=self.queued, behaviors=behaviors)


def changed(activity: ActivityTracker) -> list[str]:
    return [agent.name for agent in activity.look()]


def test_a_look_returns_who_is_new_who_has_counted_and_whose_messages_wait() -> None:
    agents = {name: Counting(name) for name in "abc"}
    activity = ActivityTracker(agents)
    assert changed(activity) == ["a", "b", "c"]
    assert changed(activity) == []
    agents["a"].counters.received += 1
    agents["b"].counters.received += 1
    agents["b"].queued = 1
    assert changed(activity) == ["a", "b"]
    agents["b"].queued = 0  # its handler runs: nothing more is counted yet
    assert changed(activity) == ["b"]
    assert changed(activity) == []


def test_who_has_gone_is_told_once() -> None:
    agents = {name: Counting(name) for name in "ab"}
    activity = ActivityTracker(agents)
    activity.look()
    del agents["a"]
    assert changed(activity) == []
    assert activity.take_gone() == {"a"}
    assert activity.take_gone() == set()
    agents["a"] = Counting("a")
    assert changed(activity) == ["a"]


def round_of(activity: ActivityTracker) -> list[list[str]]:
    parts = [changed(activity)]
    while not activity.complete:
        parts.append(changed(activity))
    return parts


def test_many_are_looked_at_in_parts_smaller_ones_if_much_has_changed() -> None:
    for count, looks in ((AT_ONCE, 1), (AT_ONCE + 1, 2), (20 * AT_ONCE, LOOKS)):
        activity = ActivityTracker({f"a-{number}": Counting(f"a-{number}") for number in range(count)})
        parts = round_of(activity)
        assert sum(map(len, parts)) == len({name for part in parts for name in part}) == count
        assert max(map(len, parts)) == max(AT_ONCE, count // LOOKS) // CHANGED
        assert round_of(activity) == [[]] * looks
