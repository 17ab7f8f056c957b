"""Find the causes of current and imminent write failures. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace

from .._support._subjects import Subjects
from .._text._terminal_escaping import shell_word
from ..messaging._durable._durable_streams import dead_spec
from ..messaging._durable._retention import NEARLY_FULL
from ..runtime._discovery_protocol import NodeProblem
from ..transports._stream_specs import StreamLimits
from ._cluster_state import StreamStatus
from ._discovery import Service
from ._problem_tracking import Problem

_DISK_EFFECTS = ("unavailable", "uncompared", "cannot_store", "entity_storage", "entity_unheld", "singleton")
"""The kinds of problems that full disks explain, if too few other servers are left."""


def store_problems(reports: Iterable[NodeProblem], located: Callable[[str], str]) -> Iterator[Problem]:
    """Yield the full or nearly full disks and the damaged stores that ``agentbus server`` has reported."""
    for report in reports:
        server = report.node
        if report.kind == "disk":
            yield Problem(key=f"disk/{server}", title=f"The disk of server {located(server)} is full")
        elif report.kind == "disk_space":
            # The problem continues as an effect of a full disk, so that no notification calls it resolved.
            title = f"The disk of server {located(server)} is nearly full"
            yield Problem(
                key=f"disk_space/{server}", title=title, error=f"{report.detail}.", causes=(f"disk/{server}",)
            )
        elif report.kind == "store":
            title = f"The store of server {located(server)} is damaged"
            yield Problem(key=f"store/{server}", title=title, error=f"The store check found: {report.detail}.")


def with_disk_causes(problems: Collection[Problem], servers: int) -> Iterator[Problem]:
    """Attribute storage failures to the full disks, unless a majority of the servers can still write."""
    disks = tuple(sorted(each.key for each in problems if each.kind == "disk"))
    for each in problems:
        explained = each.kind in _DISK_EFFECTS or each.key == "unreadable/"
        yield replace(each, causes=(*disks, *each.causes)) if explained and 2 * len(disks) >= servers else each


def _shares(stream: StreamStatus) -> tuple[float, float]:
    """Return the used fractions of the limits on bytes and on messages, in the way of `StreamState.fullest`."""
    of_bytes = stream.bytes / stream.max_bytes if stream.max_bytes > 0 else 0.0
    of_messages = stream.messages / stream.max_messages if stream.max_messages > 0 else 0.0
    return of_bytes * stream.lent, of_messages * stream.lent


def is_nearly_full(stream: StreamStatus) -> bool:
    """Return whether a stream will soon refuse writes."""
    return stream.refuses_when_full and max(_shares(stream)) >= NEARLY_FULL


def is_dead_letter_queue(stream: StreamStatus, realm: str) -> bool:
    return stream.name == dead_spec(realm, StreamLimits()).name


def dead_letter_remedy(realm: str) -> str:
    """Return the sentence that explains how to empty the dead letter queue without a loss."""
    command = Subjects(realm).command
    return f"Fix the failing handler, and repeat `{command('dead retry --all')}` until no dead letter is left."


def full_streams(streams: Iterable[StreamStatus], others: Collection[Problem], realm: str) -> Iterator[Problem]:
    """Yield the streams that will soon refuse writes. A report of failing writes in `others` is more urgent."""
    failing = [each for each in others if each.kind in ("entity_storage", "cannot_store")]
    for stream in filter(is_nearly_full, streams):
        of_bytes, of_messages = _shares(stream)
        if of_bytes >= of_messages:
            limit, unit = stream.max_bytes, "bytes"
            command = Subjects(realm).command(f"cluster --max-bytes {shell_word(stream.name)}=SIZE")
        else:
            limit, unit = stream.max_messages, "messages"
            command = f"nats stream edit {shell_word(stream.name)} --max-msgs COUNT"
        usage = f"{max(of_bytes, of_messages):.0%} of its {int(limit / stream.lent):,} {unit}"
        added = f" It has grown to {limit:,} {unit}, but only handlers may use the added space." * (stream.lent > 1)
        remedy = f"Enlarge the stream with {command}, or delete the data that you do not need."
        if is_dead_letter_queue(stream, realm):
            remedy = f"{dead_letter_remedy(realm)} You can also enlarge the stream with {command}."
        name = re.compile(rf"{re.escape(stream.name.removeprefix('KV_'))}(?![\w-])")
        yield Problem(
            key=f"stream_full/{stream.name}",
            title=f"Stream {stream.name} is nearly full",
            error=f"It has used {usage}, and refuses writes when it is full.{added}",
            own_remedy=remedy,
            causes=tuple(each.key for each in failing if name.search(each.error)),
        )


def failing_writes(services: Collection[Service], outages: tuple[str, ...], asked_s: float) -> Iterator[Problem]:
    """Yield the failing writes that nodes have reported at `asked_s`.

    `outages` are the keys of the broker's problems that can prevent a node from storing data.
    """
    failing = {each.node: outage for each in services if (outage := each.outages.get("storage"))}
    copies = [each for each in services if each.entity]
    longest = max(failing, key=lambda node: failing[node].for_s, default="")
    for node, outage in failing.items():
        entities = (f"entity_storage/{each.name}" for each in copies if each.node == node)
        yield Problem(
            key=f"cannot_store/{node}",
            title=f"Node {node} cannot store data",
            since_s=asked_s - outage.for_s,
            error=outage.error[:1000],
            causes=(*outages, *entities, *[f"cannot_store/{longest}"] * (outage.error == failing[longest].error)),
        )
