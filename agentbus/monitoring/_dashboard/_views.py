"""Build the JSON for each view of the page. ``VIEWS`` in ``static/views.js`` has a function for each."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import asdict
from functools import partial
from typing import Any

from ..._inspection._cause_tree import CauseTree, rows
from ..._inspection._discovery import BehaviorTotals, Service
from ..._inspection._problem_tracking import Problem
from ..._inspection._queries import find_chain
from ..._lowlevel.telemetry import HistoryEntry
from ._agent_problems import is_internal
from ._background_reads import BackgroundReads
from ._blocked_keys import name_blocked_keys
from ._broker_view import broker_view
from ._failed_work import FailedWorkViews
from ._history_index import (
    FAILURES,
    REPORTS,
    TurnTotals,
    detail_counts,
    detail_number,
    detail_text,
    error_of,
    matches,
    put_newest,
)
from ._jobs_view import JobsView
from ._masked_errors import with_masked_errors
from ._network import ANSWER_S, NEEDS, NetworkFacts
from ._node_problems import lost_agents
from ._problems import ProblemList
from ._samples import HOUR_S
from ._timeline_views import TimelineViews
from ._unseen_sources import unseen_sources
from ._watched_turns import WatchedTurns
from ._waterfall import ask_for_steps, waterfall

Json = dict[str, Any]
Query = Mapping[str, str]

PAGE = 100
"""The number of rows in a list."""
CHIPS = 12
"""The number of agents that a node's tile shows before it is expanded."""
TREE_S = 5.0
"""How long a tree of causes is reused."""


class PageViews:
    """Answers the page's requests for its views.

    Args:
        show_request: Formats the request of a call that waits for approval, or the `Payload` of a dead letter.
        approval_hint: Explains why the page cannot approve calls, or is empty.
    """

    def __init__(self, facts: NetworkFacts, show_request: Callable[[Any], str], approval_hint: str) -> None:
        self._facts, self._show_request, self._approval_hint = facts, show_request, approval_hint
        self._descriptions: dict[str, Service] = {}
        self._trees: dict[str, tuple[float, list[tuple[str, str, str, str]]]] = {}
        self._calls = BackgroundReads[Json](facts)
        self.turns = WatchedTurns(facts)
        self._timelines = TimelineViews(facts, self.turns, show_request)
        failed_work = FailedWorkViews(facts, self.turns, show_request)
        self._jobs_view = JobsView(facts)
        self.by_name: dict[str, Callable[[Query, list[Problem]], Awaitable[Json]]] = {
            "problems": self._problems,
            "broker": self._broker,
            "nodes": self._nodes,
            "agent": self._agent,
            "jobs": self._jobs,
            "conversations": self._conversations,
            "conversation": self._conversation,
            "search": _without_problems(self._timelines.search),
            "turns": _without_problems(self._timelines.turns),
            "turn": self._turn,
            "key": _without_problems(self._timelines.key),
            "approvals": self._approvals,
            "dead-letters": _without_problems(failed_work.groups),
            "dead-letter": _without_problems(failed_work.letter),
            "history": self._history,
        }
        self.problems = facts.after_poll = ProblemList(facts).current

    async def render(self, name: str, query: Query) -> Json:
        """Return a view, together with what the page shows around every view."""
        facts, problems = self._facts, self.problems()
        view = await self.by_name[name](query, problems)
        self.turns.keep_current()
        causes = [problem for problem in problems if not problem.cause]
        counts = {
            "problems": len(causes),
            "approvals": facts.pending.call_count,
            "dead-letters": len(facts.pending.letters) + len(self.turns.failed),
        }
        answer = {
            "realm": facts.realm,
            "now_s": time.time(),
            "age_s": None if facts.polled_s is None else time.time() - facts.polled_s,
            "connected": facts.node.transport.connected,
            "notices": [
                *(f"{source}: {error[:1000]}" for source, error in facts.errors.items()),
                *facts.notices.values(),
            ],
            "counts": counts,
            "unseen": unseen_sources(facts, name),
            "view": view,
        }
        return with_masked_errors(answer)

    async def _problems(self, query: Query, problems: list[Problem]) -> Json:
        facts, fleet = self._facts, self._facts.fleet
        cards = {problem.key: _card(problem) for problem in problems if not problem.cause}
        wanted = query.get("problem", "")
        for problem in problems:
            if problem.cause:
                cards[problem.cause]["effects"].append(problem)
                wanted = problem.cause if problem.key == wanted else wanted
        shown = [card for at, (key, card) in enumerate(cards.items()) if at < 2 * PAGE or key == wanted]
        for card in shown:
            card |= {"effects": [_card(each) for each in card["effects"][:CHIPS]], "more": len(card["effects"][CHIPS:])}
            await _lead_to_work(facts, card)
        unread = [source for source in NEEDS if not facts.may_read(source)]
        unread = unread or facts.roll_call.unseen(facts.history.running)
        return {
            "problems": shown,
            "wanted": wanted,
            "total": len(cards),
            "nodes": len(fleet.nodes()),
            "agents": len(fleet.services),
            "rate": fleet.rate(fleet.services.values()),
            "unread": [*unread, *facts.errors],
            "complete": facts.settled and not facts.errors and not unread,
        }

    async def _broker(self, query: Query, problems: list[Problem]) -> Json:
        return broker_view(self._facts, problems, query.get("q", ""))

    async def _nodes(self, _: Query, problems: list[Problem]) -> Json:
        fleet, incidents = self._facts.fleet, self._facts.incidents.nodes
        troubled, keys = {problem.agent for problem in problems}, {problem.key for problem in problems}
        hosted: dict[str, list[Service]] = {node: [] for node in incidents}
        hosted |= {node: [] for node, _ in fleet.silent if node in self._facts.history.running}
        for service in fleet.services.values():
            hosted.setdefault(service.node, []).append(service)
        tiles: list[Json] = []
        for node in sorted(hosted, key=lambda name: (name.rstrip("0123456789"), len(name), name)):
            services, incident = hosted[node], incidents.get(node)
            agents = [{"name": each.name, "state": each.state, "problem": each.name in troubled} for each in services]
            agents += [
                {"name": agent, "state": "given up", "problem": False}
                for where, agent in self._facts.history.given_up
                if where == node and f"given_up/{node}/{agent}" in keys
            ]
            lost = lost_agents(fleet, self._facts.history, node)
            agents += [] if services else [{"name": name, "state": "lost", "problem": False} for name in lost]
            agents.sort(key=lambda agent: not agent["problem"] and agent["state"] in ("running", "standby"))
            state = incident.stage if incident else "running" if services else "silent"
            if f"vanished/{node}" in keys and state in ("silent", "healed", "injected"):
                state = "vanished"
            steps = incident.steps if incident else ()
            tile = {"key": node, "name": node, "state": state, "agents": agents[:CHIPS], "more": agents[CHIPS:]}
            tiles.append(
                {
                    **tile,
                    "silent": not services and node in self._facts.history.running,
                    "started_s": _started_s(services[0]) if services else None,
                    "rate": fleet.rate(services),
                    "process": self._process(services[0]) if services else None,
                    "steps": [{"at_s": s.at_s, "stage": s.stage, "text": s.text, "by": len(s.by)} for s in steps],
                }
            )
        return {"nodes": tiles}

    def _process(self, service: Service) -> Json:
        """Describe the process of an agent's node."""
        return {
            "host": service.process.host[:200],
            "version": service.framework_version[:100],
            "cpu": self._facts.fleet.cpu.get((service.node, service.epoch)),
            "memory_bytes": service.process.memory_bytes,
        }

    async def _agent(self, query: Query, _: list[Problem]) -> Json:
        name, fleet = query.get("name", ""), self._facts.fleet
        services = fleet.named(name)
        if services and services[0].id not in self._descriptions and self._facts.settled:
            described = await self._facts.describe(name)
            put_newest(self._descriptions, services[0].id, (described or services)[0], PAGE)
        info = self._descriptions.get(services[0].id, services[0]) if services else Service(id="", name=name)
        behaviors = _summed(service.counters for service in services)
        for row in behaviors:
            row["failed"] += row["refused"] + row["malformed"]
            done = row["handled"] + row["failed"]
            row |= {
                "description": info.behaviors.get(row["name"], ""),
                "mean_s": row["busy_s"] / done if done else None,
            }
        durables = sorted(
            {durable for service in services for durable in service.durables}
            | {each.name for each in services if each.entity}
        )
        queues: list[Json] = (
            [{"name": "mailboxes", "waiting": sum(each.queued for each in services)}] if services else []
        )
        for durable in durables:
            trend = fleet.queues["durable", durable]
            queues.append({"name": f"durable {durable}", "waiting": trend.waiting, "retrying": trend.retrying})
        failures = await self._facts.search(
            ("agent", name), lambda e: e.agent == name and e.kind in FAILURES + REPORTS, 10
        )
        return {
            "description": info.description[:1000],
            "instances": [
                {"node": each.node, "state": each.state, "restarts": each.restarts, "started_s": _started_s(each)}
                for each in services[:PAGE]
            ],
            "behaviors": [
                row for row in behaviors if row["failed"] or not is_internal(row["name"], row["description"])
            ],
            "queues": queues,
            "limits": _summed(service.limits for service in services),
            "tools": _summed(service.tools for service in services),
            "models": _summed(service.models for service in services),
            "samples": list(fleet.samples[name].points(time.time() - HOUR_S)) if name in fleet.samples else [],
            "failures": [_entry(entry) for entry in failures],
        }

    async def _jobs(self, query: Query, _: list[Problem]) -> Json:
        return await self._jobs_view.render(query.get("q", ""))

    def _running(self) -> list[Json]:
        services = self._facts.fleet.services.values()
        turns = [asdict(turn) | {"agent": service.name} for service in services for turn in service.turns]
        return sorted(turns, key=lambda turn: turn["started_s"])

    async def _conversations(self, _query: Query, _: list[Problem]) -> Json:
        history = self._facts.history
        newest = list(history.conversations.items())[: -2 * PAGE - 1 : -1]
        return {
            "sum": asdict(history.totals(time.time())),
            "running": [turn for turn in self._running() if turn["session"] or not turn["durable"]][:PAGE],
            "conversations": [asdict(totals) | {"agent": key[0], "session": key[1]} for key, totals in newest],
            "budgets": [asdict(use) for use in self._facts.pending.budgets[:20]],
        }

    async def _conversation(self, query: Query, _: list[Problem]) -> Json:
        key = (query.get("agent", ""), query.get("session", ""))
        turns, before = await self._page(
            query, ("conversation", key), lambda e: e.kind == "turn" and (e.agent, detail_text(e, "session")) == key
        )
        totals = self._facts.history.conversations.get(key) or sum(map(TurnTotals.of, turns), TurnTotals())
        running = [turn for turn in self._running() if (turn["agent"], turn["session"]) == key]
        return {"turns": [_turn(entry) for entry in turns], "before": before, "sum": asdict(totals), "running": running}

    async def _turn(self, query: Query, _: list[Problem]) -> Json:
        """The calls of a turn can take seconds to find, so they do not delay the timeline of a durable turn."""
        shown = await self._timelines.turn(query)
        wanted = shown["timeline"]["id"] if shown["timeline"] else query.get("id", "")[:1000]
        if shown["timeline"] or shown["matches"]:
            calls = await self._calls.latest(wanted, partial(self._calls_of, wanted), wait_s=0.01)
        else:
            calls = await self._calls_of(wanted)
        return shown | (calls or {"turns": [], "running": [], "tree": [], "steps": None})

    async def _calls_of(self, wanted: str) -> Json:
        facts = self._facts
        running = [turn for turn in self._running() if turn["id"] == wanted]
        at_s, tree = self._trees.get(wanted, (0.0, []))
        if wanted and time.time() - at_s > TREE_S and facts.node.transport.connected:
            chain = await find_chain(facts.link, facts.realm, wanted, ANSWER_S)
            tree = list(rows(chain, CauseTree(chain), facts.realm, 5 * PAGE)) if chain.known else []
            put_newest(self._trees, wanted, (time.time(), tree), 16)
        ended: list[HistoryEntry] = []
        if not running:
            ended = await facts.search(
                ("turn", wanted), lambda e: e.kind == "turn" and e.details.get("id") == wanted, 1
            )
        details = ended[0].details if ended else {}
        if running and facts.node.transport.connected:
            details = await ask_for_steps(facts.link, running[0]["agent"], wanted)
        return {"turns": [_turn(entry) for entry in ended], "running": running, "tree": tree, **waterfall(details)}

    async def _history(self, query: Query, _: list[Problem]) -> Json:
        words = query.get("q", "").lower().split()[:20]
        found, before = await self._page(query, tuple(words), lambda entry: not words or matches(entry, words))
        return {"entries": [_entry(entry) for entry in found], "before": before}

    async def _page(
        self, query: Query, key: object, wanted: Callable[[HistoryEntry], bool]
    ) -> tuple[list[HistoryEntry], int]:
        """Return one page of entries, and the value of ``before`` for the next page, or 0 if there is none."""
        text = query.get("before", "")
        before = int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else 1 << 63
        found = await self._facts.search(
            (key, before), lambda entry: entry.sequence < before and wanted(entry), PAGE + 1
        )
        return found[:PAGE], found[PAGE - 1].sequence if len(found) > PAGE else 0

    async def _approvals(self, query: Query, _: list[Problem]) -> Json:
        facts, calls = self._facts, self._facts.pending.calls[:PAGE]
        if calls and (wanted := query.get("id", "")):  # A list leaves out large requests.
            from ..._inspection._approvals import ask_desks, by_urgency

            calls = by_urgency(await ask_desks(facts.link, facts.realm, wanted, ANSWER_S)) or calls
        listed = [
            {
                "id": each.call.id,
                "approval": each.call.approval,
                "name": each.name,
                "node": each.desk.node,
                "asked_by": each.asked_by,
                "may_have_run": each.call.may_have_run,
                "agreed": ", ".join(each.call.agreed),
                "remaining_s": each.call.remaining_ms / 1000,
                "bytes": each.call.payload_size,
                "request": self._show_request(each.call) if each.complete else "",
                "sha256": each.sha256.hex() if each.complete else "",
            }
            for each in calls
        ]
        return {"calls": listed, "more": max(0, facts.pending.call_count - len(listed)), "hint": self._approval_hint}


def _without_problems(view: Callable[[Query], Awaitable[Json]]) -> Callable[[Query, list[Problem]], Awaitable[Json]]:
    return lambda query, _: view(query)


async def _lead_to_work(facts: NetworkFacts, card: Json) -> None:
    """Link a card to the turn or the key that its cause has stopped, because the controls are there."""
    await name_blocked_keys(facts, card)
    work = (each["view"] for each in card["effects"] if each["view"][0] in ("turn", "turns", "key"))
    if card["view"][0] == "agent":
        card["view"] = next(work, card["view"])


def _card(problem: Problem) -> Json:
    definition = problem.definition
    return {
        **{name: getattr(problem, name) for name in ("key", "title", "since_s", "count", "amount", "error", "stack")},
        **{name: getattr(definition, name) for name in ("explanation", "severe", "dismissible")},
        **{name: getattr(problem, name) for name in ("after_s", "latest_s", "recovered")},
        "kind": definition.label,
        "view": problem.view,
        "remedy": problem.remedy,
        "effects": [],
    }


def _started_s(service: Service) -> float | None:
    return service.started.timestamp() if service.started else None


def _summed(instances: Iterable[Mapping[str, Any]]) -> list[Json]:
    """Add up the counters of an agent's instances, and return one row for each name."""
    sums: dict[str, Counter[str]] = {}
    for counted in instances:
        for name, counters in counted.items():
            values = counters._asdict() if isinstance(counters, BehaviorTotals) else asdict(counters)
            numbers = {key: value for key, value in values.items() if not isinstance(value, str)}
            sums.setdefault(name, Counter()).update(numbers)
    return [{"name": name, **counts} for name, counts in sums.items()]


def _turn(entry: HistoryEntry) -> Json:
    return {
        **asdict(TurnTotals.of(entry)),
        **{name: detail_text(entry, name) for name in ("id", "outcome")},
        "sequence": entry.sequence,
        "at_s": entry.at_s,
        "behavior": entry.behavior[:200],
        "error": error_of(entry),
        "tools": detail_counts(entry, "tools"),
        "duration_s": detail_number(entry, "duration_s"),
    }


def _entry(entry: HistoryEntry) -> Json:
    summary, turn = entry.name or entry.behavior, ""
    if entry.kind == "turn":
        session, turn = detail_text(entry, "session"), detail_text(entry, "id")
        summary = f"{entry.behavior}: {detail_text(entry, 'outcome')}{f', session {session}' * bool(session)}"
    action = entry.kind == "action"
    return {
        "sequence": entry.sequence,
        "at_s": entry.at_s,
        "kind": entry.kind,
        "node": entry.node,
        "agent": entry.agent[:200],
        "summary": entry.text if action else summary[:1000],
        "turn": turn,
        "count": entry.count,
        "error": "" if action else error_of(entry),
        "stack": entry.stack,
    }
