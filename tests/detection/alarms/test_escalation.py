"""Gradual outages are found, an open incident hides no worse one, and a failed node causes one notification."""

from dataclasses import replace
from math import sin, tau
from random import Random

import pytest

from agentbus._inspection._problem_tracking import Problem, ProblemTracker
from agentbus._inspection._reported_problems import with_reports
from agentbus.detection._alarms._codec import decode, encode, encode_incident
from agentbus.detection._alarms._daily_profile import DailyProfile
from agentbus.detection._alarms._incident_rules import IncidentRules
from agentbus.detection._alarms._machine import AlarmTable
from agentbus.detection._alarms._model import NodeEntry, Reading, StreamState
from agentbus.detection._alarms._reports import problems
from agentbus.detection._alarms._stream import WatchedStream
from agentbus.detection.detectors import make


class Tables:
    """The tables of some nodes, of which the first reports."""

    def __init__(self, names):
        self.tables = {name: AlarmTable(name, 1, Random(1)) for name in names}
        self.reporter = self.tables[names[0]]
        self.rules = IncidentRules(self.reporter, 0.0, 10.0, lambda: "id")
        for table in self.tables.values():
            table.set_members(names, 0.0)

    def set(self, node, **metrics):
        self.tables[node].set_own(metrics)
        for _, packet in self.tables[node].push_readings():
            self.reporter.receive(decode(encode(packet)))

    def events(self):
        for change in self.rules.due(0.0, 0.0):
            known = self.reporter.incidents.get(change.subject)
            self.reporter.record(change)
            if known is None or change.is_news_after(known):
                yield encode_incident(change)


def events(means, *, interval_s=1.0, noise=0.2, detector=None):
    """Return the events of one stream, by the number of the reading."""
    stream, tables, rng = WatchedStream(10.0, detector and make(detector), 0.5, None, None), Tables("a"), Random(1)
    found = {}
    for number, mean in enumerate(means):
        stream.observe(interval_s * number, rng.gauss(mean, noise), number)
        tables.set("a", rate=stream.poll(number))
        for each in tables.events():
            found[number] = each
    return found


def states(found):
    return [each.state for each in found.values()]


def ramp(start, end, length):
    return [start + (end - start) * (number + 1) / length for number in range(length)] + [end] * 60


def daily(factors, phase=0.0, day=288):
    return [factor * (100 + 80 * sin(tau * (number / day + phase))) for number, factor in enumerate(factors)]


@pytest.mark.parametrize(("step", "end", "length"), [(36, 1, 1), (30, 6, 120), (36, 200, 30), (300, 5, 1), (12, 2, 30)])
def test_a_worse_deviation_is_published_with_its_values(step, end, length):
    found = events([33] * 200 + [step] * 100 + ramp(step, end, length))
    (_, first), *later = found.items()
    assert first.value == pytest.approx(step, abs=1)
    assert {(number >= 300, each.state) for number, each in later} == {(True, "grown")}
    assert len(later) <= (1 if length == 1 else 4)
    assert all(32 < each.usual_low < 33 < each.usual_high < 34 for each in found.values())


def test_a_relapse_is_published():
    found = events([33] * 200 + ([36] * 100 + [1] * 60) * 2)
    assert sum(each.state != "ended" and each.value < 2 for each in found.values()) == 2


@pytest.mark.parametrize("phase", [0.0, 0.25, 0.5, 0.75])
def test_a_gradual_outage_within_the_daily_range_is_found(phase):
    found = events(daily([1] * 600 + ramp(1, 0.2, 120), phase), interval_s=300, noise=3)
    assert states(found) == ["started"]
    assert all(number > 600 and each.value < each.usual_low for number, each in found.items())


@pytest.mark.parametrize(("start", "factor"), [(60, 1.2), (600, 0.8), (650, 4)])
def test_the_daily_cycle_does_not_escalate_a_step(start, factor):
    found = events(daily([1] * start + [factor] * 300), interval_s=300, noise=1)
    assert states(found) == ["started", "ended"]


def test_the_absence_of_the_surge_of_yesterday_is_no_outage():
    found = events(daily([1] * 360 + [20] * 80 + [1] * 350), interval_s=300, noise=1)
    assert states(found) == ["started", "ended"]


def test_a_colder_day_is_no_outage():
    celsius = [4 + 8 * sin(tau * number / 288) - max(0, number - 600) / 40 for number in range(900)]
    assert events(celsius, interval_s=300) == {}


def test_the_first_morning_does_not_escalate_a_step():
    assert states(events(daily([1] * 100 + [1.2] * 300, 0.7, day=1440), interval_s=60)) == ["started"]


def test_the_profile_expects_the_quiet_days_of_the_last_week():
    profile, week, expected = DailyProfile(), [9, 9, 9, 9, 9, 2, 2], []
    for day, level in enumerate(week * 2):
        expected.append(profile.expected(86_400 * day))
        profile.learn(level)
    assert expected[7:] == week


def test_quiet_weekends_are_learned():
    week = [1] * 480 + ramp(1, 0.25, 30)[:30] + [0.25] * 132 + ramp(0.25, 1, 30)[:30]
    assert max(events(daily(week * 2, 0.75, day=96), interval_s=900, noise=3)) < 800


@pytest.mark.parametrize(("level", "length"), [(90, 1), (5, 1), (150, 30)])
def test_the_incident_of_a_chosen_detector_lasts_as_long_as_the_outage(level, length):
    outage = (ramp(30, level, length) + [level] * 300)[:300]
    found = events([30] * 300 + outage + [30] * 60, noise=2, detector="novelty")
    assert [(number // 300, each.state) for number, each in found.items() if each.state != "grown"] == [
        (1, "started"),
        (2, "ended"),
    ]


def test_a_sawtooth_does_not_prolong_the_incident_of_a_spike():
    found = events([900 if number == 310 else 100 + 5 * (number % 40) for number in range(350)], detector="novelty")
    assert states(found) == ["started", "ended"]
    assert found[310].value == pytest.approx(900, abs=1)


def alarm(severity):
    return StreamState("anomaly", severity=severity, reading=Reading(1.0, 2.0, 3.0))


def test_each_worse_level_of_a_fleet_is_published_once():
    fleet = Tables("abcd")

    def after(nodes, severity):
        for node in nodes:
            fleet.set(node, rate=alarm(severity))
        return [(each.state, each.value_node) for each in fleet.events()]

    assert after("abc", 0.1) == [("started", "a")]
    assert after("d", -4) == [("grown", "d")]
    assert after("b", -5) == after("c", -4) == []
    assert after("b", -40) == [("grown", "b")]


def test_an_entry_that_an_earlier_release_has_relayed_gets_its_values():
    fleet = Tables("ab")
    fleet.tables["b"].set_own({"rate": alarm(1.0)})
    [(_, packet)] = fleet.tables["b"].push_readings()
    relayed = replace(packet, entries={"b": NodeEntry(packet.entries["b"].version, {"rate": StreamState("anomaly")})})
    for each in (relayed, packet, relayed):
        fleet.reporter.receive(each)
    assert fleet.reporter.streams("rate") == {"b": alarm(1.0)}


@pytest.mark.parametrize(("delay_s", "key"), [(None, "incident/failed/b"), (0, "vanished/b"), (25, "vanished/b")])
def test_a_failed_node_causes_one_notification_and_hides_no_other_silence(delay_s, key):
    fleet, tracker = Tables("abc"), ProblemTracker()
    fleet.set("b", cpu=alarm(1.0), rate=alarm(1.0), disk=alarm(1.0))
    fleet.set("a", disk=StreamState("silent"))
    fleet.reporter.set_members("ac", 0.0)
    assert [each.HasField("value") for each in fleet.events()] == [False] * 3
    vanished = [] if delay_s is None else [Problem(key=key, title="", view=("nodes", {}), own_for_s=delay_s)]
    reported = set()
    for now_s in range(100, 140):
        symptoms = with_reports(vanished, problems(fleet.reporter, 0.0), now_s)
        listed = tracker.update(symptoms, now_s, first_look=False, dismissed={})
        reported |= {each.key for each in listed if each.reported}
    assert reported == {key, "incident/silent/disk"}
