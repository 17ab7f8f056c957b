"""Symptoms become one problem for each cause. These tests need no broker."""

from dataclasses import replace

import pytest
import yaml

from agentbus._inspection._broker_problems import subscribers
from agentbus._inspection._discovery import Service
from agentbus._inspection._problem_tracking import Problem, ProblemTracker
from agentbus.messaging._durable._realm_event_history import HistoryEntry
from agentbus.monitoring._dashboard._agent_problems import agent_problems
from agentbus.monitoring._dashboard._fleet import Fleet
from agentbus.monitoring._dashboard._history_index import HistoryIndex
from agentbus.monitoring._dashboard._incidents import Incidents
from agentbus.monitoring._dashboard._node_problems import node_problems
from agentbus.observability._counters import Backlog, Outage
from agentbus.transports.nats._statistics import FailedWrites
from docs._reference.problems import ALERTS, alert_rules

RELEASED_ALERTS = {
    *("Disconnected", "AgentGivenUp", "AgentRestarts", "HandlersFail", "MessagesDropped", "QueueGrows"),
    *("BacklogGrows", "EventsRetried", "DeadLetters", "EventsLost", "ToolFails", "ModelFails"),
}


def symptom(key, *causes, since_s=0.0):
    return Problem(key=key, title=key, view=("broker", {}), causes=causes, since_s=since_s)


def causes(symptoms, now_s=1000.0, *, tracker=None, first_look=True, dismissed=None):
    found = (tracker or ProblemTracker()).update(symptoms, now_s, first_look=first_look, dismissed=dismissed or {})
    return {each.key: each.cause for each in found}


def test_alert_rules_are_generated_and_keep_the_released_names():
    assert ALERTS.read_text() == alert_rules(), "run: make reference"
    nodes, _ = yaml.safe_load(ALERTS.read_text())["groups"]
    assert {f"Agentbus{name}" for name in RELEASED_ALERTS} <= {rule["alert"] for rule in nodes["rules"]}
    assert any("agentbus_worker_up" in rule["expr"] for rule in nodes["rules"])


def test_effects_are_listed_under_the_root_of_their_causes():
    chain = [symptom("lost/b", "at_risk/b"), symptom("at_risk/b", "retried/b", "no_subscriber/b")]
    chain += [symptom("no_subscriber/b", "vanished/n"), symptom("vanished/n"), symptom("dead/x", "failure/x")]
    assert causes(chain) == dict.fromkeys(("lost/b", "at_risk/b", "no_subscriber/b"), "vanished/n") | {
        "vanished/n": "",
        "dead/x": "",
    }
    assert causes(chain, dismissed={"vanished/n": 5.0}) == {"lost/b": "", "dead/x": ""}
    assert causes([symptom("dead/a", "dead/b"), symptom("dead/b", "dead/a")]) == {"dead/a": "", "dead/b": "dead/a"}


def test_a_problem_waits_for_its_delay_and_hides_nothing_meanwhile():
    tracker, both = ProblemTracker(), [symptom("no_subscriber/b"), symptom("lost/b", "no_subscriber/b")]
    found = [causes(both, now_s, tracker=tracker, first_look=False) for now_s in (100, 114, 115)]
    assert found == [{"lost/b": ""}, {"lost/b": ""}, {"no_subscriber/b": "", "lost/b": "no_subscriber/b"}]
    assert causes([], 116, tracker=tracker, first_look=False) == {}
    assert causes(both[:1], 117, tracker=tracker, first_look=False) == {}
    assert [causes([symptom("no_subscriber/b", since_s=since_s)]) for since_s in (990, 980)] == [
        {},
        {"no_subscriber/b": ""},
    ]


def test_a_problem_is_reported_only_if_no_cause_is_found_at_the_next_poll():
    tracker, effect = ProblemTracker(), symptom("failure/a/b", "given_up/n/a")
    polls = {100: [effect], 102: [effect, symptom("given_up/n/a")], 105: [effect, symptom("given_up/n/a")]}
    found = [tracker.update(each, now_s, first_look=False, dismissed={}) for now_s, each in polls.items()]
    assert [[each.key for each in listed if each.reported] for listed in found] == [[], [], ["given_up/n/a"]]


def test_a_dismissed_problem_returns_when_it_starts_again():
    found = [
        causes([symptom("singleton/a", since_s=since_s)], dismissed={"singleton/a": 500}) for since_s in (400, 600)
    ]
    assert found == [{}, {"singleton/a": ""}]


GENERATED = ["node-11-a1", "node-12-b2", "node-13-c3"]


def after_starts(names, now_s, running=()):
    fleet, history = Fleet(), HistoryIndex()
    for epoch, name in enumerate(names, 1):
        killed = names[epoch - 2 : epoch - 1] if name in GENERATED[1:] else []
        details = {"agents": ["a"], "host": "h", "killed": killed}
        history.add(HistoryEntry(kind="started", node=name, epoch=epoch, at_s=10.0 * epoch, details=details))
    for at_s in (now_s - 2, now_s):
        fleet.observe(running, [(entry.node, entry.epoch) for entry in history.running.values()], at_s)
    return causes(node_problems(fleet, history, Incidents(), now_s), now_s + 30)


@pytest.mark.parametrize(
    ("names", "roots"),
    [
        ("nnn", {"crash_loop/a"}),
        (GENERATED, {"crash_loop/a"}),
        ("xyz", {"vanished/x", "vanished/y", "vanished/z"}),
        ("nn", {"crash/n/", "vanished/n"}),
        ([f"n--worker{number}" for number in (1, 2, 3)], {f"vanished/n--worker{number}" for number in (1, 2, 3)}),
    ],
)
def test_crash_loop_is_one_cause_under_a_fixed_or_a_changing_node_name(names, roots):
    assert {key for key, cause in after_starts(names, 50).items() if not cause} == roots


def test_crash_loop_leaves_no_vanished_nodes_when_the_agent_runs_again():
    running = [Service(id="1", name="a", node=GENERATED[-1], epoch=3)]
    assert [after_starts(GENERATED, now_s, running) for now_s in (50, 400)] == [{"crash/node-11-a1/": ""}, {}]


def test_effects_of_a_cause_that_has_ended_are_reported_only_if_they_continue():
    tracker = ProblemTracker()

    def roots(now_s, *more, count=3):
        failure = replace(symptom("failure/a/b", "given_up/n/a"), count=count)
        effects = failure, symptom("dead/a.b", "failure/a/b"), symptom("vanished/n", "given_up/n/a")
        return {key for key, cause in causes([*effects, *more], now_s, tracker=tracker).items() if not cause}

    assert roots(100, symptom("given_up/n/a")) == {"given_up/n/a"}
    assert [roots(114), roots(115)] == [set(), {"dead/a.b", "vanished/n"}]
    assert roots(116, count=4) == {"failure/a/b", "vanished/n"}


@pytest.mark.parametrize(
    ("error_type", "last_s", "reported"),
    [("NoResponders", 30, True), ("NoResponders", 9, False), ("Refused", 30, False)],
)
def test_a_handler_that_keeps_calling_an_absent_agent_fails(error_type, last_s, reported):
    history = HistoryIndex()
    for at_s in range(last_s + 1):
        history.add(HistoryEntry(kind="refusal", agent="a", behavior="b", error_type=error_type, at_s=at_s))
    assert [each.key for each in agent_problems(Fleet(), history, {}, last_s)] == ["failure/a/b"] * reported


def test_only_agents_of_the_same_place_are_subscribers():
    services = [Service(id=site, name="a", site=site, durables={"d": Backlog()}) for site in ("north", "hub")]
    assert [each.id for each in subscribers(services, "hub")["d"]] == ["hub"]


def test_failed_writes_are_an_outage_until_a_write_to_the_same_place_succeeds():
    now = [0.0]
    writes = FailedWrites(lambda: now[0])
    for now[0] in (0.0, 14.0):
        writes.failed("$KV.shop_a.key", "full")
        writes.failed("shop.history.n.failure", "no stream")
        assert writes.outage() is None
    now[0] = 16.0
    writes.failed("$KV.shop_a.other", "still full")
    writes.succeeded("$KV.shop_b.key")
    assert writes.outage() == Outage(16.0, "still full")
    now[0] = 77.0
    assert writes.outage() is None
    writes.failed("$KV.shop_a.key", "full")
    now[0] = 95.0
    writes.failed("$KV.shop_a.key", "full")
    assert writes.outage() == Outage(18.0, "full")
    writes.succeeded("$KV.shop_a.key")
    assert writes.outage() is None


def test_offline_server_is_reported_only_after_the_time_of_a_planned_restart():
    tracker = ProblemTracker()
    found = [causes([symptom("server/a")], now_s, tracker=tracker, first_look=False) for now_s in (100, 125, 130)]
    assert found == [{}, {}, {"server/a": ""}]
