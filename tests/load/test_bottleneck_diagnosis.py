"""Who was the limit of agents that run elsewhere: decided from what the generator notices."""

from __future__ import annotations

import pytest

from agentbus.load._bottleneck_diagnosis import EventBacklog, GeneratorStrain, LoadSymptoms, judge


def signs(
    *,
    scheduled: bool = True,
    sent: int = 1000,
    processor: float = 0.3,
    loop_lag_s: float = 0.0,
    send_lag_s: float = 0.0005,
    waited_s: float = 0.0,
    latency_s: float = 0.012,
    late_s: float | None = None,
    broker_s: float = 0.001,
    limit_s: float | None = None,
    dropped: int = 0,
    unanswered: int = 0,
    quarters_s: tuple[float, float] = (0.01, 0.011),
    events: EventBacklog | None = None,
    **failures: int,
) -> LoadSymptoms:
    generator = GeneratorStrain(
        processor=processor, loop_lag_s=loop_lag_s, send_lag_s=send_lag_s, waited_s=waited_s, took_s=10.0
    )
    return LoadSymptoms(
        scheduled=scheduled,
        due=1000,
        sent=sent,
        failures=failures,
        generator=generator,
        latency_s=latency_s,
        late_s=send_lag_s if late_s is None else late_s,
        broker_s=broker_s,
        limit_s=limit_s,
        dropped=dropped,
        open=unanswered,
        quarters_s=quarters_s,
        events=events,
    )


@pytest.mark.parametrize(
    ("given", "who"),
    [
        pytest.param(signs(), "nothing", id="kept"),
        pytest.param(signs(limit_s=0.05), "nothing", id="kept, and quick enough"),
        pytest.param(signs(limit_s=0.01), "agents", id="kept, but too slow"),
        pytest.param(signs(limit_s=0.01, broker_s=0.011), "server", id="too slow by the broker's round trip"),
        pytest.param(signs(quarters_s=(0.01, 1.5)), "agents", id="kept, but a queue grew"),
        pytest.param(signs(quarters_s=(0.001, 0.01)), "nothing", id="kept, and a little slower at the end"),
        pytest.param(signs(scheduled=True, quarters_s=(2.0, 2.5)), "nothing", id="kept, and always slow"),
        pytest.param(signs(send_lag_s=0.02, latency_s=0.03), "generator", id="late, which explains the latency"),
        pytest.param(
            signs(send_lag_s=0.02, quarters_s=(0.01, 2.0), latency_s=1.0), "agents", id="late, but a queue grew"
        ),
        pytest.param(signs(send_lag_s=0.02, late_s=0.001), "nothing", id="a few late, which the median does not show"),
        pytest.param(signs(send_lag_s=0.011, latency_s=0.03), "nothing", id="a little late"),
        pytest.param(signs(send_lag_s=2.0, waited_s=6.0, latency_s=1.0), "agents", id="all sent, but late by waiting"),
        pytest.param(signs(Busy=3), "agents", id="refused by full mailboxes"),
        pytest.param(signs(DeadlineExceeded=1), "nothing", id="a request was lost with its node"),
        pytest.param(signs(DeadlineExceeded=50), "agents", id="many got no answer in time"),
        pytest.param(signs(events=EventBacklog(2, 0.02)), "nothing", id="the last events are under way"),
        pytest.param(signs(events=EventBacklog(500, 10.0), broker_s=0.012), "agents", id="half of the events wait"),
        pytest.param(signs(events=EventBacklog(20, 0.2), limit_s=0.05), "agents", id="further behind than the limit"),
        pytest.param(signs(events=EventBacklog(gone=True)), "agents", id="gone before the end of the events"),
        pytest.param(signs(dropped=3), "agents", id="events dropped by full mailboxes"),
        pytest.param(signs(NoResponders=3, send_lag_s=0.1), "agents", id="away, whatever else there was"),
        pytest.param(signs(Refused=3), "nothing", id="an answer that is an error is no limit"),
        pytest.param(signs(NotConnected=300, DeadlineExceeded=5), "server", id="the broker was away"),
        pytest.param(signs(sent=700, processor=0.99, send_lag_s=2.0), "generator", id="behind and full"),
        pytest.param(signs(sent=700, send_lag_s=2.0, waited_s=6.0, latency_s=1.0), "agents", id="behind, by waiting"),
        pytest.param(signs(scheduled=False, processor=0.99), "generator", id="no schedule, full"),
        pytest.param(signs(scheduled=False), "agents", id="no schedule, agents take most of the time"),
        pytest.param(signs(scheduled=False, loop_lag_s=0.04), "agents", id="no schedule, a few stalls"),
        pytest.param(
            signs(scheduled=False, late_s=0.01), "generator", id="no schedule, the loop is late most of the time"
        ),
        pytest.param(signs(scheduled=False, broker_s=0.01), "server", id="no schedule, the broker takes most of it"),
    ],
)
def test_the_limit_of_agents_elsewhere(given: LoadSymptoms, who: str) -> None:
    limit = judge(given)
    assert limit.who == who
    assert limit.text.endswith(")")


@pytest.mark.parametrize(
    ("given", "told"),
    [
        (signs(), "The schedule was kept: the latencies are caused by the agents"),
        (signs(events=EventBacklog()), "The schedule was kept: the latencies are caused by the broker"),
        (signs(DeadlineExceeded=1), "The schedule was kept, but 1 of the requests got no answer in time"),
        (signs(unanswered=20), "The schedule was kept"),
        (signs(unanswered=480), "The test was too short to find the limit: 480 messages had no answer yet"),
        (signs(send_lag_s=0.02, late_s=0.001), "All messages were sent, but some were sent late"),
        (
            signs(send_lag_s=0.02, latency_s=0.03),
            "The generator sent late, which caused much of the latency: reduce the other load",
        ),
        (signs(sent=700, send_lag_s=2.0), "The generator was the limit: reduce the other load"),
        (
            signs(sent=700, send_lag_s=2.0, processor=0.99),
            "The generator was the limit: start the command several times",
        ),
    ],
    ids=["in time", "events", "one lost", "few open", "many open", "some late", "much too late", "less sent", "full"],
)
def test_a_generator_that_sent_all_was_no_limit_but_late(given: LoadSymptoms, told: str) -> None:
    assert judge(given).text.startswith(told)


@pytest.mark.parametrize(("pace", "who"), [(0.99, "nothing"), (0.7, "agents")])
def test_running_events_are_no_bottleneck_if_the_agents_keep_pace(pace: float, who: str) -> None:
    assert judge(signs(events=EventBacklog(waiting=300, behind_s=4.3, pace=pace))).who == who
