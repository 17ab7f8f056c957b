"""Find the problems of entities in their buckets and in the statistics of their copies. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial

from .._support._subjects import Subjects
from ..entities._model import bucket_name
from ..observability._counters import EntityStatistics
from ._discovery import Service
from ._entities import EntityStatus
from ._problem_definitions import RESTARTS_REMEDY
from ._problem_tracking import Problem


def unheld_problem(entity: EntityStatus, services: Collection[Service], outages: tuple[str, ...]) -> Problem:
    """Describe the partitions without a holder. `outages` are the keys of the broker's problems that can cause that."""
    name = entity.name
    error = "" if entity.copies(services) else "No node hosts it."
    restarting = any(each.name == name and each.is_restarting for each in services)
    return Problem(
        key=f"entity_unheld/{name}",
        title=f"The entity {name} has partitions without a holder",
        since_s=entity.unheld_s,
        count=entity.unheld,
        own_remedy=RESTARTS_REMEDY if restarting else "",
        error=f"{error} Waiting events: up to {entity.waiting:,}.".lstrip() if entity.waiting else error,
        agent=name,
        view=("broker", {}),
        causes=(*outages, f"entity_storage/{name}", f"entity_types/{name}", f"restart/{name}/"),
    )


def copy_problems(
    services: Collection[Service], outages: tuple[str, ...], realm: str, buckets: Mapping[str, str]
) -> Iterator[Problem]:
    """Yield the problems that the running copies report. For `outages`, see `unheld_problem`.

    `buckets` has the bucket of each agent, as far as it is known.
    """
    copies: dict[str, dict[str, EntityStatistics]] = {}
    for service in services:
        if service.entity is not None:
            copies.setdefault(service.name, {})[service.node] = service.entity
    for name, by_node in copies.items():
        yield from _of_entity(name, by_node, outages, realm, buckets.get(name, bucket_name(name)))


def with_key_failures(problems: list[Problem], entities: Collection[str]) -> list[Problem]:
    """Let an entity's failing methods explain its retries, because the statistics do not name the retried method."""
    failures: dict[str, list[str]] = {}
    for each in problems:
        if each.kind == "failure" and each.agent in entities:
            failures.setdefault(each.agent, []).append(each.key)
    return [
        replace(each, causes=(*each.causes, *failures.get(each.agent, ()))) if each.kind == "retried" else each
        for each in problems
    ]


def _of_entity(
    name: str, by_node: dict[str, EntityStatistics], outages: tuple[str, ...], realm: str, bucket: str
) -> Iterator[Problem]:
    command = Subjects(realm).command
    problem, copies = partial(Problem, agent=name, view=("agent", {"name": name})), by_node.values()
    storage, error = f"entity_storage/{name}", max(each.error for each in copies)[:1000]
    if any(each.bucket_full for each in copies):
        remedy = f"Enlarge it with {command(f'cluster --max-bytes {bucket}=SIZE')}."
        yield problem(key=storage, title=f"The bucket of the entity {name} is full", error=error, own_remedy=remedy)
    elif error:
        yield problem(key=storage, title=f"The entity {name} cannot commit", error=error, causes=outages, own_for_s=15)
    if outdated := sorted(node for node, each in by_node.items() if each.missing_types):
        types = ", ".join(sorted({kind for each in copies for kind in each.missing_types}))
        yield problem(
            key=f"entity_types/{name}",
            title=f"Copies of the entity {name} lack a recorded type",
            count=len(outdated),
            error=f"Missing types: {types[:1000]}. Nodes: {', '.join(outdated)[:1000]}.",
        )
    if stalled := sum(each.stalled_keys for each in copies):
        yield problem(
            key=f"stalled/{name}",
            title=f"Handlers of the entity {name} have blocked their keys for more than a minute",
            count=stalled,
            error=f"{command(f'entity keys {name} --unfinished')} lists the keys.",
            causes=(*outages, storage),
        )
    if overdue := sum(each.overdue_reminders for each in copies):
        yield problem(
            key=f"entity_overdue/{name}",
            title=f"Reminders of the entity {name} are overdue",
            count=overdue,
            causes=(*outages, storage, f"retried/{name}", f"backlog/durable/{name}"),
        )
