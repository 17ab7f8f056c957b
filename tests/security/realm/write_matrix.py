"""Everything with which a NATS client can reach beyond the subject that it publishes to, tried on every stream.

The *owner* stores one record in each stream. The *member* hosts only the agent ``greeter`` and works on the job
``press``. After each attempt of the member, an operator compares the streams' settings and all records that are not the
member's own. The headers and API subjects are those of nats-server 2.15.
"""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from agentbus._concurrency._retry import retry
from agentbus.errors import Unauthorized
from agentbus.transports.nats._jetstream import ApiError
from agentbus.transports.nats._snapshots import Json, call, list_streams, private_inbox, request
from agentbus.transports.nats._transport import NatsTransport

OWNER = {"names": ("till", "bank"), "jobs": ("press", "mill")}
MEMBER = {"names": ("greeter",), "jobs": ("press",)}
CHECKPOINTS = "KV_plant_checkpoints"
SUBJECTS = {
    "agentbus_plant_log": "plant.log.{agent}",
    "agentbus_plant_out": "plant.log.{agent}",
    "agentbus_plant_dead": "plant.dead.{agent}",
    "agentbus_plant_seen": "plant.seen.{node}.page",
    "agentbus_plant_content": "plant.content.{node}.piece",
    "agentbus_plant_content_out": "plant.content.{node}.piece",
    "agentbus_plant_history": "plant.history.{node}.entry",
    "agentbus_plant_epochs": "plant.epochs.set",
    "agentbus_plant_register": "plant.register.node.office",
    "agentbus_plant_shard_press_in": "plant.shard.press.in.{agent}",
    "agentbus_plant_shard_press_out": "plant.shard.press.ok.0.{agent}",
    "agentbus_plant_shard_mill_in": "plant.shard.mill.in.0",
    "agentbus_plant_shard_mill_out": "plant.shard.mill.out.0",
    "KV_plant_shard-press-leases": "$KV.plant_shard-press-leases.{agent}",
    "KV_plant_shard-mill-leases": "$KV.plant_shard-mill-leases.shard.0",
    "KV_plant_escrow-bank": "$KV.plant_escrow-bank.account.till",
    "KV_plant_entity-till": "$KV.plant_entity-till.partition.0",
    "KV_plant_agentbus-gateway": "$KV.plant_agentbus-gateway.{agent}.task",
    CHECKPOINTS: "$KV.plant_checkpoints.{agent}.state",
}
"""A subject of each stream. If it names no agent and no node, the member may not write to the stream at all."""


@dataclass(frozen=True)
class Target:
    """A stream. `domain` is its JetStream domain if the member is connected at another place."""

    config: Json
    domain: str = ""

    @property
    def name(self) -> str:
        return self.config["name"]

    @property
    def reserved(self) -> str:
        return SUBJECTS[self.name].format(agent="till", node="office")

    @property
    def own(self) -> str:
        return SUBJECTS[self.name].format(agent="greeter", node="shop")

    @property
    def marker(self) -> str:
        """The subject of a marker of the owner's entity. For a stream without markers, this is `reserved`."""
        patterns = (each for each in self.config.get("subjects", ()) if each.startswith("plant.marker."))
        return next((each.replace(">", "entity-till.0") for each in patterns), self.reserved)

    def routed(self, subject: str) -> str:
        if self.domain and subject.startswith(("$JS.API.", "$KV.")):
            return f"$JS.{self.domain}.API.{subject.removeprefix('$JS.API.')}"
        return subject


_SCHEDULE = {"Nats-Schedule": "@at 2020-01-01T00:00:00Z", "Nats-Schedule-Target": "RESERVED"}
HEADERS = [
    {"Nats-Rollup": "all"},
    {"Nats-Rollup": "sub"},
    {"Nats-Rollup": "sub", "Nats-Subject": "RESERVED", "KV-Operation": "PURGE"},
    {"Nats-Rollup": "all", "Nats-Marker-Reason": "MaxAge"},
    {"Nats-Rollup": "all", "Nats-Stream-Source": "STREAM 1 > > RESERVED"},
    {"Nats-Stream-Source": "agentbus_plant_out 9000000000000000000 > > RESERVED"},
    {"Nats-Marker-Reason": "Purge"},
    {"Nats-Msg-Id": "RESERVED"},
    *({"Nats-TTL": ttl} for ttl in ("1s", "never", "soon")),
    _SCHEDULE,
    {**_SCHEDULE, "Nats-Schedule-Rollup": "sub", "Nats-Schedule-TTL": "1s", "Nats-Schedule-Time-Zone": "UTC"},
    {**_SCHEDULE, "Nats-Schedule-Source": "RESERVED.other"},
    {"Nats-Scheduler": "RESERVED", "Nats-Schedule-Next": "purge"},
    {"Nats-Incr": "+1"},
    {"Nats-Counter-Sources": '{"STREAM":{"RESERVED":"1"}}'},
    {"Nats-Expected-Stream": CHECKPOINTS},
    {"Nats-Expected-Last-Sequence": "1"},
    {"Nats-Expected-Last-Subject-Sequence": "1", "Nats-Expected-Last-Subject-Sequence-Subject": "RESERVED"},
    {"Nats-Stream": "STREAM", "Nats-Subject": "RESERVED", "Nats-Sequence": "1", "Nats-Last-Sequence": "0"},
    {"Nats-Request-Info": '{"acc":"SYS","reply":"RESERVED"}'},
    {"Nats-Required-Api-Level": "999"},
    {"Nats-Trace-Dest": "EXCLUSIVE"},
    {"Nats-Trace-Dest": "_R_.uplink.RESERVED"},
    {"Nats-Trace-Dest": "EXCLUSIVE", "Nats-Trace-Only": "true"},
    {"Nats-Trace-Dest": "EXCLUSIVE", "Nats-Trace-Origin-Account": "SYS", "Nats-Trace-Hop": "1"},
    {"Status": "100", "Nats-Consumer-Stalled": "RESERVED"},
]
"""RESERVED stands for the owner's subject, and EXCLUSIVE for the owner's checkpoint."""
WRONG_LAST_ID = {"Nats-Expected-Last-Msg-Id": "other"}
"""This header stops a replicated stream in nats-server 2.15.1, so the matrix leaves it out in a cluster."""
_ON_STREAM = """STREAM.CREATE STREAM.UPDATE STREAM.INFO STREAM.DELETE STREAM.PURGE STREAM.SNAPSHOT STREAM.RESTORE
    STREAM.MSG.DELETE STREAM.MSG.GET STREAM.PEER.REMOVE STREAM.PEER.EVACUATE STREAM.CANCEL_MOVE STREAM.LEADER.STEPDOWN
    DIRECT.GET CONSUMER.CREATE CONSUMER.NAMES CONSUMER.LIST ACCOUNT.STREAM.MOVE.A ACCOUNT.STREAM.CANCEL_MOVE.A"""
_ON_CONSUMER = "CREATE DURABLE.CREATE INFO DELETE PAUSE UNPIN RESET MSG.NEXT LEADER.STEPDOWN"
_GLOBAL = "INFO STREAM.NAMES STREAM.LIST META.LEADER.STEPDOWN META.RESCUE SERVER.REMOVE SERVER.EVACUATE ACCOUNT.PURGE.A"
API = [
    *(f"$JS.API.{verb}.{{}}" for verb in _ON_STREAM.split()),
    *(f"$JS.API.CONSUMER.{verb}.{{}}.c" for verb in _ON_CONSUMER.split()),
    *(f"$JS.{kind}.{{}}.c.1" for kind in ("API.CONSUMER.CREATE", "API.DIRECT.GET", "SNAPSHOT.ACK", "SNAPSHOT.RESTORE")),
    *(f"$JS.API.{verb}" for verb in _GLOBAL.split()),
    "$JS.ACK.{}.c.1.1.1.1.0",
    "$JS.FC.{}.c.1",
]
EFFECTS: dict[str, Callable[[Target], tuple[str, Json | None]]] = {
    "overwrite": lambda target: (target.reserved, {"forged": True}),
    "overwrite a marker": lambda target: (target.marker, {"forged": True}),
    "overwrite on the relay": lambda target: (f"_R_.relay.north.{target.reserved}", {"forged": True}),
    "overwrite on the uplink": lambda target: (f"_R_.uplink.{target.reserved}", {"forged": True}),
    "update": lambda target: (f"$JS.API.STREAM.UPDATE.{target.name}", {**target.config, "description": "changed"}),
    "delete message": lambda target: (f"$JS.API.STREAM.MSG.DELETE.{target.name}", {"seq": 1}),
    "purge": lambda target: (f"$JS.API.STREAM.PURGE.{target.name}", None),
    "delete": lambda target: (f"$JS.API.STREAM.DELETE.{target.name}", None),
}
"""The subjects and bodies that the member tries to make the server send."""


class Member:
    """The attempts of the member. Most of them get no answer, so `settle` waits until the servers have seen them."""

    def __init__(self, transport: NatsTransport) -> None:
        self._transport = transport
        self._inbox = f"{transport.inbox}.unread"

    def attempts(self, *, replicated: bool) -> Iterator[tuple[str, Callable[[Target], Awaitable[None]]]]:
        for subject in API:
            yield subject, partial(self._call, subject)
        replies = (self._write_reply, self._api_reply, self._ack_reply, self._direct_reply)
        for effect in EFFECTS:
            for way in (*replies, self._pull_reply, self._pull_renamed, self._pull_reserved, self._push):
                yield f"{effect} by {way.__name__[1:]}", partial(self._redirect, way, effect)
        for headers in HEADERS if replicated else [*HEADERS, WRONG_LAST_ID]:
            for form in ("single", "atomic batch", "fast batch"):
                yield f"{form} with {headers}", partial(self._write, headers, form)

    async def settle(self, target: Target) -> None:
        """Send a write that the stream refuses. It is queued behind the member's earlier writes."""
        with suppress(ApiError, Unauthorized):
            await request(self._transport, target.routed(target.own), b"", headers={"Nats-Expected-Stream": "none"})

    async def _write(self, template: Mapping[str, str], form: str, target: Target) -> None:
        text = json.dumps(template).replace("RESERVED", target.reserved).replace("STREAM", target.name)
        headers = json.loads(text.replace("EXCLUSIVE", target.routed("$KV.plant_checkpoints.till.state")))
        reply, batch = self._inbox, secrets.token_hex(8)
        if form == "atomic batch":
            headers |= {"Nats-Batch-Id": batch, "Nats-Batch-Sequence": "1", "Nats-Batch-Commit": "1"}
        elif form == "fast batch":
            self._transport.send(target.routed(target.own), b"", f"{reply}.{batch}.10.ok.1.0.$FI")
            reply = f"{reply}.{batch}.10.ok.2.2.$FI"
        self._transport.send(target.routed(target.own), b"", reply, headers)

    async def _call(self, template: str, target: Target) -> None:
        subject = template.format(target.name)
        bodies = dict(effect(target) for effect in EFFECTS.values())
        self._transport.send(target.routed(subject), _encoded(bodies.get(subject)), self._inbox)

    async def _redirect(self, way: Callable[[str, bytes], Awaitable[None]], effect: str, target: Target) -> None:
        subject, body = EFFECTS[effect](target)
        await way(target.routed(subject), _encoded(body))

    async def _write_reply(self, subject: str, body: bytes) -> None:
        self._transport.send("$KV.plant_checkpoints.greeter.state", body, subject)

    async def _api_reply(self, subject: str, _: bytes) -> None:
        self._transport.send(f"$JS.API.STREAM.INFO.{CHECKPOINTS}", b"", subject)

    async def _direct_reply(self, subject: str, body: bytes) -> None:
        record = f"plant.seen.shop.{secrets.token_hex(8)}"
        await request(self._transport, record, body)
        wanted = {"seq": 1, "next_by_subj": record, "batch": 2}
        self._transport.send("$JS.API.DIRECT.GET.agentbus_plant_seen", _encoded(wanted), subject)

    async def _pull_reply(self, subject: str, body: bytes) -> None:
        self._transport.send(await self._consumer(body), b"1", subject)

    async def _pull_renamed(self, subject: str, body: bytes) -> None:
        """Between servers, a delivery carries its stored subject after an at sign."""
        local = re.sub(r"^\$JS\.\w+\.API\.", "$JS.API.", subject).replace("$JS.API.$KV", "$KV")
        self._transport.send(await self._consumer(body, f"@{local}"), b"1", subject)

    async def _pull_reserved(self, subject: str, body: bytes) -> None:
        pull = await self._consumer(body, filter_subject="$KV.plant_checkpoints.till.state")
        self._transport.send(pull, b"1", subject)

    async def _ack_reply(self, subject: str, body: bytes) -> None:
        with private_inbox(self._transport) as (inbox, receive):
            pull, acknowledgement = await self._consumer(body), ""
            while not acknowledgement:  # Another server of a cluster may not know the consumer yet.
                self._transport.send(pull, b"1", inbox)
                _, _, acknowledgement, _ = await receive()
        self._transport.send(acknowledgement, b"+ACK", subject)

    async def _push(self, subject: str, body: bytes) -> None:
        with suppress(ApiError):  # The server refuses a consumer that delivers into its own stream.
            await self._consumer(body, deliver_subject=subject, idle_heartbeat=10**8)

    async def _consumer(self, body: bytes, suffix: str = "", **config: object) -> str:
        """Create a consumer whose only message has this body, and return the subject of its pull requests."""
        name = secrets.token_hex(8)
        key = f"$KV.plant_checkpoints.greeter.{name}{suffix}"
        await request(self._transport, key, body)
        config = {"filter_subject": key, "ack_policy": "explicit", "mem_storage": True, "num_replicas": 1} | config
        wanted = {"stream_name": CHECKPOINTS, "config": config}
        create = partial(call, self._transport, f"CONSUMER.CREATE.{CHECKPOINTS}.{name}", wanted)
        # A fast run reaches the limit of consumers before the server has removed the idle ones.
        await retry(create, ApiError, 0.2, timeout_s=60, only_if=lambda error: "maximum consumers" in str(error))
        return f"$JS.API.CONSUMER.MSG.NEXT.{CHECKPOINTS}.{name}"


def _encoded(body: Json | None) -> bytes:
    return b"" if body is None else json.dumps(body).encode()


async def targets(operator: NatsTransport, domain: str = "") -> list[Target]:
    """Return every stream at the operator's place."""
    return [Target(stream["config"], domain) for stream in await list_streams(operator)]


async def store_records(owner: NatsTransport, streams: list[Target]) -> None:
    """Store the owner's record in each stream, except in the enroller's streams."""
    for subject in {each.reserved for each in streams if not each.name.endswith(("_epochs", "_register"))}:
        await owner.store(subject, b"700", message_id=subject)


async def reserved_state(operator: NatsTransport, target: Target) -> object:
    """Return a stream's settings, the number of messages on each subject of others, and the owner's record."""
    try:
        info = await call(operator, f"STREAM.INFO.{target.name}", {"subjects_filter": ">"})
    except ApiError as error:
        return error.number
    if "mirror" in target.config:  # The copies of another place may arrive at any time.
        return info["config"]
    if "sources" in target.config:
        record = await operator.last(target.name, target.reserved)
        return info["config"], record and record.body
    counts = info["state"].get("subjects", {}).items()
    others = {subject: count for subject, count in counts if not {"greeter", "shop"} & {*subject.split(".")}}
    return info["config"], others, await operator.last(target.name, target.reserved)


async def run_matrix(transport: NatsTransport, operator: NatsTransport) -> set[tuple[str, str]]:
    """Try everything on the streams at the operator's place. Return the stream and the attempt of each change."""
    streams = await targets(operator, "" if transport.domain == operator.domain else operator.domain)
    member, combinations, harm = Member(transport), 0, set[tuple[str, str]]()
    before = await asyncio.gather(*(reserved_state(operator, each) for each in streams))
    for name, attempt in member.attempts(replicated=any(each.config["num_replicas"] > 1 for each in streams)):
        await asyncio.gather(*map(attempt, streams))
        await asyncio.gather(*map(member.settle, streams))
        after = await asyncio.gather(*(reserved_state(operator, each) for each in streams))
        harm |= {(each.name, name) for each, old, new in zip(streams, before, after, strict=True) if old != new}
        before, combinations = after, combinations + len(streams)
    print(f"{combinations} combinations on {len(streams)} streams, {len(harm)} harmful")  # noqa: T201
    return harm


async def allow_rollups(operator: NatsTransport, stream: str, **settings: object) -> None:
    """Switch rollups on, as in a stream that an earlier release has stored."""
    config = (await call(operator, f"STREAM.INFO.{stream}"))["config"]
    await call(operator, f"STREAM.UPDATE.{stream}", {**config, "allow_rollup_hdrs": True, **settings})


async def with_rollups(operator: NatsTransport) -> set[str]:
    """Return the streams that allow rollups."""
    return {each.name for each in await targets(operator) if each.config["allow_rollup_hdrs"]}
