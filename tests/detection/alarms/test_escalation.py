"""Gradual outages are found, an open incident hides no worse one, and a failed node causes one notification."""

from math import exp, sin, tau
from random import Random

import pytest

from agentbus._inspection._problem_tracking import Problem, ProblemTracker
from agentbus._inspection._reported_problems import with_reports
from agentbus.detection._alarms._baseline import Baseline, Block
from agentbus.detection._alarms._codec import decode, encode, encode_incident
from agentbus.detection._alarms._daily_profile import DailyProfile
from agentbus.detection._alarms._incident_rules import IncidentRules
from agentbus.detection._alarms._machine import AlarmTable
from agentbus.detection._alarms._model import Reading, StreamState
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
        self.exchange(node)

    def exchange(self, node):
        sender, receiver = self.tables[node], self.reporter
        if sender is not receiver:
            packet = sender.start_round(confirm=False)[0][1]
            while packet := receiver.receive(decode(encode(packet))):
                sender, receiver = receiver, sender

    def events(self):
        for node in self.reporter._live:
            self.exchange(node)
        for node, packet in self.reporter.start_round(confirm=True):
            self.tables[node].set_members(self.reporter._live, 0.0)
            self.reporter.receive(self.tables[node].receive(packet))
        for change in self.rules.due(0.0, 0.0):
            known = self.reporter.incidents.get(change.subject)
            self.reporter.record(change)
            if known is None or change.is_news_after(known):
                yield encode_incident(change)


def events(means, *, interval_s=1.0, noise=0.2, detector=None):
    """Return the events of one stream, by the number of the reading."""
    detector = make(detector) if isinstance(detector, str) else detector
    stream, tables, rng = WatchedStream(10.0, detector, 0.5, None, None), Tables("a"), Random(1)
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
    found = events(daily([1] * start + [factor] * 340), interval_s=300, noise=1)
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


@pytest.mark.slow
def test_quiet_weekends_are_learned():
    week = [1] * 480 + ramp(1, 0.25, 30)[:30] + [0.25] * 132 + ramp(0.25, 1, 30)[:30]
    assert max(events(daily(week * 2, 0.75, day=96), interval_s=900, noise=3)) < 800


@pytest.mark.slow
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


class AlarmAt:
    def __init__(self, timestamp_s):
        self.timestamp_s = timestamp_s

    def score(self, timestamp_s, value):
        return float(timestamp_s == self.timestamp_s)


@pytest.mark.parametrize(("detected", "level"), [(302, 20), (330, 20), (302, 45), (295, 300)])
def test_a_gradual_outage_is_open_although_the_chosen_detector_found_only_its_start(detected, level):
    found = events(
        [100] * 300 + ramp(100, level, 120) + [level] * 120 + [100] * 50, noise=8, detector=AlarmAt(detected)
    )
    assert (max(found) > 600, states(found)[-1]) == (True, "ended")


def test_an_old_alarm_of_the_chosen_detector_does_not_resume():
    assert max(events([100] * 400 + ramp(100, 20, 1), detector=AlarmAt(100))) < 130


@pytest.mark.parametrize(("step", "length", "level"), [(36, 90, 600), (36, 116, 600), (36, 100, 15), (9, 100, 1)])
def test_an_escalation_restarts_the_time_until_a_level_is_normal(step, length, level):
    found = events([30] * 400 + [step] * length + [level] * 340, interval_s=300)
    assert states(found) == ["started", "grown", "ended"]
    assert max(found) > 400 + length + 120


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_value_of_an_incident_is_outside_its_usual_range(seed):
    rng = Random(seed)
    counts = [sum(rng.random() < mean / 50 for _ in range(50)) for mean in [5] * 300 + [1] * 80]
    latencies = [factor * rng.lognormvariate(3, 0.8) for factor in [1] * 300 + [20] * 60]
    for values, interval_s in ((counts, 1), (latencies, 1), (daily([1] * (140 + seed) + [1.3] * 30), 300)):
        first, *_ = events(values, interval_s=interval_s, noise=0).values()
        assert not first.usual_low <= first.value <= first.usual_high


@pytest.mark.slow
@pytest.mark.parametrize("recovery", [1, 30, 120])
def test_a_gradual_outage_does_not_hide_the_next_one(recovery):
    means, rng = [100] * 400 + (ramp(100, 20, 120) + ramp(20, 100, recovery) + [100] * 100) * 3, Random(recovery)
    found = events([mean * rng.gauss(1, 0.2) for mean in means])
    assert [each for each in states(found) if each != "grown"] == ["started", "ended"] * 3


def office(minute):
    hour = minute / 60 % 24
    return 15 + 100 / (1 + exp(1.5 * (8 - hour))) / (1 + exp(1.2 * (hour - 18)))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("hour", [5.5, 6, 6.5])
def test_the_rise_of_a_morning_does_not_hide_a_gradual_outage(hour):
    factors = [1] * round(1440 + 60 * hour) + ramp(1, 0.2, 120)
    found = events([factor * office(minute) for minute, factor in enumerate(factors)], interval_s=60, noise=1)
    assert min(found) > 1440 + 60 * hour


def test_an_empty_night_does_not_make_a_fall_to_zero_usual():
    night, day = Block(0.0, 0.0, 0.0, 0.1, 0.1), Block(0.0, 20.0, 20.0, 20.0, 20.0)
    assert Baseline([night] * 10 + [day] * 30).lowest_share == 1


def test_a_holiday_without_a_morning_is_no_outage():
    assert events([office(min(minute, 1440)) for minute in range(2100)], interval_s=60, noise=0.5) == {}


@pytest.mark.slow
def test_wandering_rates_rarely_have_an_outage():
    found = []
    for seed in range(3):
        rng, logarithms = Random(seed), [0.0]
        for _ in range(1000):
            logarithms.append(0.95 * logarithms[-1] + rng.gauss(0, 0.156))
        found += states(events([50 * exp(each) for each in logarithms], interval_s=300))
    assert found.count("started") <= 1  # One stream sinks to a sixth of its expected level.


@pytest.mark.slow
@pytest.mark.parametrize("start", [300, 350, 400])
def test_a_repair_ends_the_incident_and_the_outage_is_not_expected_next_week(start):
    outage = ramp(1, 0.2, 30)
    found = events(daily([1] * start + outage + [1] * 918 + outage, day=144), interval_s=600, noise=2)
    changes = [number - start for number, each in found.items() if each.state != "grown"]
    assert changes == [pytest.approx(40, abs=30), pytest.approx(105, abs=15), pytest.approx(1048, abs=30)]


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
    assert after("d", -5) == []
    assert after("b", -40) == [("grown", "b")]


@pytest.mark.parametrize(("first", "others"), [(-30, -30), (-30, -4), (20, 3)])
def test_a_severe_deviation_is_published_when_it_spreads_to_a_wider_scope(first, others):
    fleet = Tables("abcde")

    def count_after(nodes, severity):
        for node in nodes:
            fleet.set(node, rate=alarm(severity))
        return len(list(fleet.events()))

    assert count_after("abcde", 0.1) == count_after("a", first) == 1
    for _ in range(2):
        assert [count_after(node, others) for node in "bcde"] == [1, 1, 0, 0]
        assert count_after("bcde", 0.0) == 0


@pytest.mark.parametrize("state", [alarm(-4.0), StreamState("silent"), StreamState("stuck")])
def test_the_next_incident_is_an_escalation_for_the_webhook_if_it_affects_another_node(state):
    fleet, escalations = Tables("abc"), []
    for node in "bbc":
        for each in (state, StreamState("")):
            fleet.set(node, rate=each._replace(reading=Reading(1.0, 2.0, 3.0)))
            assert len(list(fleet.events())) == 1
            escalations += [problem.escalations for problem in problems(fleet.reporter, 0.0)]
    assert escalations == [0, 0, 1]


def test_a_failed_node_does_not_delay_the_report_of_a_later_silence():
    fleet, tracker = Tables("abc"), ProblemTracker()
    fleet.set("b", disk=alarm(1.0))
    fleet.reporter.set_members("ac", 0.0)
    for now_s in range(100, 110):
        fleet.set("a", disk=StreamState("silent" if now_s > 105 else ""))
        list(fleet.events())
        symptoms = with_reports([], problems(fleet.reporter, 0.0), now_s)
        listed = tracker.update(symptoms, now_s, first_look=False, dismissed={})
    assert [each.key for each in listed if each.reported] == ["incident/silent/disk"]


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
