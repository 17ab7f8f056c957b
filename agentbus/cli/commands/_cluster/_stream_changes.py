"""Give existing streams more replicas or more room while they are in use."""

from __future__ import annotations

import asyncio
from argparse import ArgumentTypeError
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

from agentbus._inspection._cluster_state import ClusterState, StreamStatus, is_offline
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import DeadlineExceeded, StorageFailed
from agentbus.transports._stream_size import CHOSEN_KEY
from agentbus.transports.nats._api_calls import call_jetstream, list_all
from agentbus.transports.nats._jetstream import ApiError
from agentbus.transports.nats._stream_configuration import age_limit_s, trimmed

from ..._error_output import UsageError
from ..._output import note
from .._content._progress import sized

DAY_S = 86400
POLL_S = 0.25
PROGRESS_S = 5.0
"""Seconds between two progress lines while no stream becomes current."""

Changes = dict[str, dict[str, int]]
"""The new settings of each stream, under JetStream's names."""


def planned_changes(state: ClusterState, realm: str, replicas: int, sizes: Mapping[str, int]) -> Changes:
    """Return the settings to raise. Raises `UsageError` for an unknown stream, a smaller size or a single server."""
    changes: Changes = {}
    for name, size in sizes.items():
        stream = _named(state.streams, realm, name)
        if stream.replicas and not 0 <= stream.max_bytes <= size:
            limit = f"a limit of {sized(stream.max_bytes)}" if stream.max_bytes >= 0 else "no limit"
            raise UsageError(
                f"stream {stream.name} has {limit}, and a lower limit could delete data. Give a larger size."
            )
        changes[stream.name] = {"max_bytes": size}  # Even an unchanged size is recorded as the user's choice.
    if replicas > 1 and len(state.servers) == 1:
        raise UsageError(f"{replicas} replicas need a cluster, but there is only one server. Add servers first.")
    for stream in state.streams if replicas else ():
        if stream.replicas > replicas:
            note(f"{stream.name} keeps its {stream.replicas} replicas, because this command never lowers a setting.")
        elif stream.replicas < replicas:
            changes.setdefault(stream.name, {})["num_replicas"] = replicas
    if unavailable := [stream.name for stream in state.streams if stream.name in changes and not stream.leader]:
        raise StorageFailed(f"nothing was changed, because {unavailable[0]} is unavailable. Start its servers first.")
    return changes


def retention_days(text: str) -> int:
    """Parse the value of ``--keep-days``."""
    if not (text.isascii() and text.isdecimal() and len(text) <= 5 and int(text)):
        raise ArgumentTypeError(f"{text!r} is not a number of days. Use a whole number from 1 to 99999")
    return int(text)


async def keep_longer(link: CommandConnection, state: ClusterState, realm: str, days: int, timeout_s: float) -> None:
    """Raise the time for which the log keeps finished events. No limit is lowered."""
    name = _named(state.streams, realm, "log").name
    config = (await call_jetstream(link, f"STREAM.INFO.{name}", {}, timeout_s))["config"]
    if 0 < age_limit_s(config) < days * DAY_S:
        await call_jetstream(link, f"STREAM.UPDATE.{name}", trimmed(config, days * DAY_S), timeout_s)
        note(f"{name}: the age limit is now {days} days")
    else:
        note(f"{name} already keeps its messages for at least that long.")


def _named(streams: Sequence[StreamStatus], realm: str, name: str) -> StreamStatus:
    by_name = {stream.name: stream for stream in streams}
    for full_name in (name, f"agentbus_{realm}_{name}", f"KV_{realm}_{name}"):
        if full_name in by_name:
            return by_name[full_name]
    raise UsageError(f"realm {realm} has no stream {name!r}. Its streams are: {', '.join(by_name) or 'none'}.")


async def apply_changes(link: CommandConnection, changes: Changes, timeout_s: float) -> None:
    """Update the streams. Raises `StorageFailed` at the first stream that the servers refuse to change."""
    for name, settings in changes.items():
        config = (await call_jetstream(link, f"STREAM.INFO.{name}", {}, timeout_s))["config"]
        if "max_bytes" in settings:
            config["metadata"] = {**config.get("metadata", {}), CHOSEN_KEY: str(settings["max_bytes"])}
        try:
            await call_jetstream(link, f"STREAM.UPDATE.{name}", {**config, **settings}, timeout_s)
        except ApiError as error:
            raise StorageFailed(
                f"stream {name} was not changed: {error.reason}. Each replica needs a server of its own, with room for "
                "the stream's whole limit. Add servers or storage, and run this command again."
            ) from None
        if "max_bytes" in settings:
            note(f"{name}: the limit is now {sized(settings['max_bytes'])}")
        if "num_replicas" in settings:
            note(f"{name}: raising from {config['num_replicas']} to {settings['num_replicas']} replicas")


async def until_current(
    link: CommandConnection,
    state: ClusterState,
    read_state: Callable[[], Awaitable[ClusterState]],
    timeout_s: float,
    wait_s: float,
) -> None:
    """Wait until the replicas of the streams and their consumers are current. Offline replicas are not waited for."""
    time = asyncio.get_running_loop().time
    deadline, report_at = time() + wait_s, time() + PROGRESS_S
    streams = [stream.name for stream in state.streams]
    pending = dict.fromkeys(streams, "waiting for the servers")
    while pending:
        for name, before in list(pending.items()):
            with suppress(StorageFailed):  # A stream does not answer during an election.
                pending[name] = await _backlog(link, name, state.offline, timeout_s)
            # A new replica can look current just before it starts to copy, so two checks in a row must agree.
            if not before and not pending[name]:
                del pending[name]
                report_at = time() + PROGRESS_S
                note(f"{name} is current ({len(streams) - len(pending)} of {len(streams)})")
        if pending and time() >= deadline:
            raise DeadlineExceeded(
                f"these streams are not current after {wait_s:g} s: {', '.join(pending)}. The servers continue to "
                "copy them. Run this command again to keep waiting."
            )
        if time() >= report_at:
            state = await read_state()  # A new replica may have been placed on a server that has stopped.
            report_at = time() + PROGRESS_S
            for name, backlog in pending.items():
                note(f"{name}: {backlog or 'almost current'}")
        await asyncio.sleep(POLL_S if pending else 0)


async def _backlog(link: CommandConnection, stream: str, offline: Collection[str], timeout_s: float) -> str:
    """Describe what the replicas of a stream have yet to copy. The result is empty if they are current."""
    info = await call_jetstream(link, f"STREAM.INFO.{stream}", {}, timeout_s)
    replicas: int = info["config"]["num_replicas"]
    if not _is_current(info, replicas, offline):
        lag = max((each.get("lag", 0) for each in info.get("cluster", {}).get("replicas", ())), default=0)
        return f"copying {sized(info['state']['bytes'])}, with a lag of {lag:,}"
    consumers, missing = await list_all(link, f"CONSUMER.LIST.{stream}", "consumers", timeout_s)
    # Only durable consumers without a number of their own follow the stream.
    following = [
        each for each in consumers if each["config"].get("durable_name") and not each["config"]["num_replicas"]
    ]
    behind = missing + [each["name"] for each in following if not _is_current(each, replicas, offline)]
    return f"copying the consumers {', '.join(behind)}" if behind else ""


def _is_current(info: Mapping[str, Any], replicas: int, offline: Collection[str]) -> bool:
    cluster: dict[str, Any] = info.get("cluster") or {}
    followers: list[dict[str, Any]] = cluster.get("replicas") or []
    complete = bool(cluster.get("leader")) and len(followers) + 1 >= replicas
    return replicas == 1 or (complete and all(each.get("current") or is_offline(each, offline) for each in followers))
