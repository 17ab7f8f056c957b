"""The times of reminders, and the errors for invalid ones."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from agentbus.entities._schedules import ReminderTiming, count_occurrences, next_occurrence
from agentbus.errors import ConfigurationError

NOW = datetime(2030, 1, 1, tzinfo=UTC)
NOW_S = NOW.timestamp()


def resolve(now_s=NOW_S, after_s=None, at=None, every_s=None, cron=None, timezone=None):
    return ReminderTiming(after_s, at, every_s, cron, timezone).resolve(now_s)


@pytest.mark.parametrize(
    ("options", "delay_s"),
    [
        ({"at": datetime(2030, 1, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))}, 3600),
        ({"at": NOW.replace(year=2020)}, 0.001),
        ({"every_s": 60}, 60),
        ({"every_s": 60, "after_s": 0}, 0.001),
        ({"every_s": 60, "at": NOW}, 0.001),
        ({"every_s": 60, "at": NOW - timedelta(seconds=2)}, 0.001),
        ({"every_s": 60, "at": NOW - timedelta(seconds=20)}, 40),
        ({"every_s": 60, "at": NOW.replace(hour=1)}, 3600),
        ({"every_s": 60, "at": NOW.replace(year=2020, second=7)}, 7),
        ({"cron": "0 0 * * *"}, 86400),
        ({"cron": "0 0 L * *", "timezone": ZoneInfo("Asia/Tokyo")}, 30 * 86400 - 9 * 3600),
    ],
)
def test_first_due_time(options, delay_s):
    assert resolve(**options)[0] == NOW_S + delay_s


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, "has no time"),
        ({"at": datetime(2030, 1, 1)}, "not a datetime with a time zone"),
        ({"at": NOW_S}, "not a datetime"),
        ({"at": NOW, "after_s": 1}, "cannot be combined"),
        ({"at": NOW, "timezone": "UTC"}, "only to cron"),
        ({"every_s": 0}, "too short"),
        ({"every_s": float("nan")}, "finite number"),
        ({"cron": "* * * * *", "every_s": 1}, "cannot be combined"),
        ({"cron": "@daily"}, "five fields"),
        ({"cron": "0 0 3 * * *"}, "five fields"),
        ({"cron": "*/90 * * * *"}, "Use every_s"),
        ({"cron": "0 25 * * *"}, "Bad hour"),
        ({"cron": "0 0 30 2 *"}, "Bad day"),
        ({"cron": "0 0 */31 2 MON#5"}, "matches no date"),
        ({"cron": "1," * 200 + "1 * * * *"}, "exceeds 256"),
        *(({"cron": "0 0 * * *", "timezone": zone}, "is unknown") for zone in ("Europe/Bonn", "Europe", "", "../x")),
    ],
)
def test_invalid_time_is_refused(options, text):
    with pytest.raises(ConfigurationError, match=text):
        resolve(**options)


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"])
@pytest.mark.parametrize("cron", ["15 2 * * *", "45 1 * * *", "0 0 * * *"])
def test_daily_cron_fires_once_on_each_day_of_a_year(zone, cron):
    time_s, schedule = resolve(cron=cron, timezone=zone)
    first_day = datetime.fromtimestamp(time_s, ZoneInfo(zone)).toordinal()
    for day in range(first_day, first_day + 365):
        assert datetime.fromtimestamp(time_s, ZoneInfo(zone)).toordinal() == day
        count, time_s = count_occurrences(schedule, time_s, time_s + 7200)
        assert count == 1


@pytest.mark.parametrize("zone", ["Pacific/Chatham", "America/Santiago", "Australia/Lord_Howe"])
@pytest.mark.parametrize("hours", ["0", "1,2,3", "6", "23"])
def test_cron_with_a_wildcard_fires_whenever_the_local_clock_matches(zone, hours):
    def local(time_s):
        return datetime.fromtimestamp(time_s, ZoneInfo(zone))

    _, schedule = resolve(cron=f"*/15 {hours} * * *", timezone=zone)
    days_s = range(int(NOW_S), int(NOW_S) + 365 * 86400, 86400)
    changes_s = [each for each in days_s if local(each).utcoffset() != local(each + 86400).utcoffset()]
    assert len(changes_s) == 2
    for day_s in changes_s:
        quarters_s = range(day_s, day_s + 3 * 86400, 900)
        matches_s = [each for each in quarters_s if str(local(each).hour) in hours.split(",")]
        for time_s in quarters_s[:96]:
            assert next_occurrence(schedule, time_s) == min(each for each in matches_s if each > time_s)
        assert count_occurrences(schedule, matches_s[0], matches_s[-1])[0] == len(matches_s)


def test_cron_that_is_set_in_a_repeated_hour_is_not_due_in_the_past():
    now = datetime(2030, 10, 27, 2, 15, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    due_s, _ = resolve(now.timestamp(), cron="30 2 * * *", timezone="Europe/Berlin")
    assert due_s == now.replace(day=28, minute=30).timestamp()


@pytest.mark.parametrize("every_s", [0.001, 0.1, 1 / 3])
def test_interval_accumulates_no_rounding_error(every_s):
    first_s, schedule = resolve(every_s=every_s)
    time_s = first_s
    for _ in range(1000):
        time_s = next_occurrence(schedule, time_s)
    assert time_s == first_s + 1000 * every_s
    assert count_occurrences(schedule, first_s, time_s)[0] == 1001
