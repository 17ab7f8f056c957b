"""The one list of problems that ``doctor``, ``ps``, ``cluster``, the dashboard and its webhook show.

A *source* is a function that takes facts and yields `Problem` values. To add a source, define its kind in
`_problem_definitions`, and call it in `collect`. If it needs new facts, let `BrokerObserver` read them.

The dashboard calls `collect` after each poll, and adds the problems that appear only over time. A command reads the
facts once, with `read_once`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from time import time

from ..errors import Unauthorized
from ..runtime._discovery_protocol import SERVER_PROBLEMS, NodeProblem
from ._broker_observer import BrokerObserver
from ._broker_problems import broker_problems
from ._discovery import Service, StatisticsCensus, read_problems
from ._entity_problems import with_key_failures
from ._problem_tracking import Problem, ProblemTracker
from ._queries import CommandConnection
from ._reported_problems import with_reports
from ._storage_problems import failing_writes, full_streams, store_problems, with_disk_causes


def collect(
    broker: BrokerObserver,
    services: Collection[Service],
    reports: Collection[NodeProblem],
    now_s: float,
    more: Iterable[Problem] = (),
    details: Callable[[NodeProblem], tuple[str, str]] = lambda _: ("", ""),
) -> list[Problem]:
    """Return the symptoms of all sources, each with its possible causes.

    Args:
        services: The realm's running agents.
        reports: The problems that the nodes and the servers have reported.
        more: The symptoms that only the caller can find.
        details: Returns the error message and the stack of a report.
    """
    found = [*store_problems(reports, broker.located), *broker_problems(broker, services, now_s), *more]
    found = with_key_failures(found, {each.name for each in services if each.entity})
    outages = tuple(each.key for each in found if each.kind in ("server", "unavailable", "uplink"))
    found += failing_writes(services, outages, now_s)
    found += list(full_streams(broker.cluster.streams, found, broker.realm))
    of_nodes = (each for each in reports if each.kind not in SERVER_PROBLEMS)
    return list(with_reports(with_disk_causes(found, len(broker.cluster.servers)), of_nodes, now_s, details))


def current_problems(
    broker: BrokerObserver, services: Collection[Service], reports: Iterable[NodeProblem], more: Iterable[Problem] = ()
) -> list[Problem]:
    """Return the root problems, most severe first, for a command that reads the facts once."""
    now_s = time()
    symptoms = collect(broker, services, [each for each in reports if each.count], now_s, more)
    return [each for each in ProblemTracker().update(symptoms, now_s, first_look=True, dismissed={}) if not each.cause]


async def read_once(
    link: CommandConnection, realm: str, broker: BrokerObserver, parts: Collection[str], timeout_s: float
) -> tuple[list[Service], list[NodeProblem]]:
    """Read these parts of the broker, and return the realm's agents and the reports.

    A denied query is recorded in `broker` as the unreadable part "Agents".
    """
    census = StatisticsCensus()

    async def ask() -> list[bytes]:
        try:
            return await link.collect("$SRV.STATS", census.query, timeout_s=timeout_s, census=census, required=True)
        except Unauthorized as error:
            broker.unreadable["Agents"] = str(error)
            broker.denied.add("Agents")
            return []

    replies, _ = await asyncio.gather(ask(), broker.read(parts))
    return [each for each in census.services() if each.realm == realm], read_problems(replies, realm)
