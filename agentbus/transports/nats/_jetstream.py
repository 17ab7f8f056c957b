"""JetStream for the transport: streams, durable publishing, and the API for consumers.

Invariants: a message is stored under one id however often it is tried; every call ends by its deadline.
Temporary failures (no link, no leader, JetStream not up yet) are tried again until then, refusals are not.

Reference: https://docs.nats.io/reference/reference-protocols/nats_api_reference and NATS ADR-1.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from typing import Any

from ..._subjects import matches
from ...errors import Closed, NotConnected, StorageFailed, StorageFull, Unauthorized
from .._interface import Headers, Position, StreamLimits, StreamSpec, StreamState
from ._api_requests import Answer, Inbox, Outcome, Wire
from ._batch_publisher import Bursts

FIRST_TRY_S = 1.0
"""Seconds that the first attempt waits for its answer; each further one waits twice as long."""
LONGEST_TRY_S = 8.0
PAUSE_S = 0.1
"""Seconds before a temporary refusal is tried again; doubled each time up to `LONGEST_PAUSE_S`."""
LONGEST_PAUSE_S = 1.0

STREAM_DIFFERS = 10058
STREAM_MISSING = 10059
CONSUMER_EXISTS = (10105, 10148)
_TOO_FEW_SERVERS = 10005
"""For a stream's copies: for good, or while a cluster forms, which it says in the same words."""
_AGAIN = (10118, 10119, 10158, 10176)
"""A stream, or a consumer, whose server is away; an id whose first attempt is under way; a batch of which a part was
lost, so that nothing of it is stored."""
_NO_STORAGE, _STREAM_FULL = 10047, 10077
_REMEDIES = {
    _NO_STORAGE: "ask for less by max_bytes, of StreamLimits or Bucket.open, or give the servers more storage",
    _STREAM_FULL: "purge what is not needed any more, or raise max_bytes",
}
"""Permanent refusals that have the code of a temporary one."""


_REVISION = "agentbus-revision"
"""In a stream's metadata: see `StreamSpec.revision`."""


class ApiError(StorageFailed):
    """JetStream has refused. `number` is its ``err_code``, `reason` its text, and `stream` the stream, if any."""

    def __init__(self, text: str, number: int, reason: str = "", stream: str = "") -> None:
        super().__init__(text)
        self.number = number
        self.reason = reason
        self.stream = stream


class FullError(ApiError, StorageFull):
    """JetStream said that a stream is full."""

    retryable = False


class JetStream:
    """JetStream over one transport."""

    __slots__ = ("_bursts", "_made", "_making", "inbox", "wire")

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self._made: dict[str, StreamSpec] = {}
        self._making: set[str] = set()  # the streams that somebody who stores is making again
        self.inbox = Inbox(wire)
        self._bursts: dict[str, Bursts] = {}

    def bursts_to(self, subject: str) -> Bursts | None:
        """What stores messages to that subject together; None if its stream is not one for that, or not known."""
        for prefix, bursts in self._bursts.items():
            if subject.startswith(prefix):
                return bursts
        return None

    def lose(self) -> None:
        """The link was lost: no answer will come."""
        self.inbox.lose()
        for bursts in self._bursts.values():
            bursts.lose()

    def close(self) -> None:
        """Ends all that waits for an answer."""
        self.inbox.close()
        for bursts in self._bursts.values():
            bursts.lose()

    async def api(self, call: str, request: dict[str, Any], what: str, deadline: float) -> dict[str, Any]:
        """Calls ``$JS.API.{call}``; `what` begins the text of an error. Raises `ApiError`, `StorageFailed`,
        `NotConnected`."""
        return await self.tried(f"$JS.API.{call}", json.dumps(request).encode(), None, what, deadline)

    async def ensure_stream(self, spec: StreamSpec, timeout_s: float) -> None:
        """See `Transport.ensure_stream`. A stream that disappears later is made again by the first operation that needs
        it."""
        await self._ensure(spec, timeout_s)
        for subject in spec.subjects if spec.bursts else ():
            if subject.endswith(".>") and subject[:-1] not in self._bursts:
                self._bursts[subject[:-1]] = Bursts(self.wire)

    async def _ensure(self, spec: StreamSpec, timeout_s: float) -> None:
        deadline = asyncio.get_running_loop().time() + timeout_s
        self._made[spec.name] = spec
        what = f"stream {spec.name!r} could not be made"
        settings = _settings(spec)
        wanted = {"name": spec.name, "subjects": list(spec.subjects), **_fixed(), **settings}

        # Step 1: create it. The server also accepts this if the stream exists with equal settings. Without room for
        # another stream of that size, it refuses this for an existing stream, too.
        try:
            await self.api(f"STREAM.CREATE.{spec.name}", wanted, what, deadline)
            return
        except ApiError as error:
            if error.number not in (STREAM_DIFFERS, _NO_STORAGE):
                raise
            refused = error

        # Step 2: the stream exists, perhaps with other settings. It keeps those for which this spec has only a default,
        # and limits whose change would lose messages.
        try:
            found = (await self.api(f"STREAM.INFO.{spec.name}", {}, what, deadline))["config"]
        except ApiError as error:
            raise refused if error.number == STREAM_MISSING else error from None
        if kept := spec.kept(_spec_of(found)):
            remedy = "shrink=True lets it lose messages or copies"
            self.wire.note("stream", f"stream {spec.name!r} keeps {'; '.join(kept)}: {remedy}")

        # Step 3: change what differs. All other settings are sent as they are, because an update replaces all of them.
        changed = {**found, **needed_changes(spec, found)}
        if changed != found:
            await self.api(
                f"STREAM.UPDATE.{spec.name}", changed, f"stream {spec.name!r} could not be changed", deadline
            )

    async def state(self, stream: str, deadline: float) -> StreamState:
        """See `Inspecting.stream_state`."""
        found = await self.api(f"STREAM.INFO.{stream}", {}, f"the state of stream {stream!r} is not known", deadline)
        state = found["state"]
        return StreamState(
            messages=state["messages"],
            size=state["bytes"],
            first=state["first_seq"],
            last=state["last_seq"],
            limits=_spec_of(found["config"]).limits,
        )

    async def position(self, stream: str, consumer: str, deadline: float) -> Position:
        """See `Inspecting.consumer_position`."""
        what = f"the state of consumer {consumer!r} is not known"
        found = await self.api(f"CONSUMER.INFO.{stream}.{consumer}", {}, what, deadline)
        return Position(found["delivered"]["stream_seq"], found["num_pending"])

    async def replicas(self, stream: str, deadline: float) -> int:
        """The present number of copies of a stream, which may change at any time. Raises as `api`."""
        what = f"how many copies stream {stream!r} has is not known"
        found = (await self.api(f"STREAM.INFO.{stream}", {}, what, deadline))["config"]
        return int(found.get("num_replicas", 1))

    async def make_again(self, stream: str, deadline: float) -> bool:
        """Makes a stream of `ensure_stream` again that was deleted, or lost by a server; False for any other.
        Raises as `ensure_stream`."""
        spec = self._made.get(stream)
        if spec is None:
            return False
        self.wire.note("stream", f"stream {stream!r} has no leader now, or is gone: making it if it is missing")
        await self.ensure_stream(spec, max(0.0, deadline - asyncio.get_running_loop().time()))
        return True

    async def _make_again_for(self, subject: str, deadline: float) -> None:
        """Makes the stream again that keeps a subject. One of all who store there does so; the others try again."""
        for name, spec in self._made.items():
            if any(matches(pattern, subject) for pattern in spec.subjects):
                if name not in self._making:
                    self._making.add(name)
                    try:
                        await self.make_again(name, deadline)
                    finally:
                        self._making.discard(name)
                return

    async def tried(
        self,
        subject: str,
        body: bytes,
        headers: Headers | Callable[[], Headers] | None,
        what: str,
        deadline: float,
        first: Answer | None = None,
    ) -> dict[str, Any]:
        """The first answer that is not a temporary refusal. `headers`: a function is called for each attempt. `first`:
        the answer to the first attempt, if that was made. Raises as `api`."""
        loop = asyncio.get_running_loop()
        patience, pause, why = FIRST_TRY_S, PAUSE_S, ""
        while True:
            if first is None and not self.wire.connected:
                await self.wire.until_connected(deadline)
            until = min(deadline, loop.time() + patience)
            try:
                if first is None:
                    marks = headers() if callable(headers) else headers
                    first = await self.inbox.ask(subject, body, marks, until)
                answer, first = first, None
            except NotConnected as error:
                answer, why = None, str(error)
            if answer is not None:
                reply, said = _judged(answer, what)
                if reply is not None:
                    return reply
                # The error at the deadline gives the last reason. If the deadline cut this attempt short, its silence
                # says less than the answer before it.
                if not why or answer.outcome is not Outcome.LATE or until < deadline:
                    why = said
            left = deadline - loop.time()
            if left <= 0:
                raise StorageFailed(f"{what} in time: {why}")
            if answer is not None and answer.outcome is Outcome.NO_RESPONDERS:
                await self._make_again_for(subject, deadline)  # nobody listens to the subjects of a deleted stream
            if answer is not None and answer.outcome is Outcome.LATE:  # the attempt itself was the pause
                patience = min(2 * patience, LONGEST_TRY_S)
            elif self.wire.connected:
                await asyncio.sleep(min(pause, left))
                pause = min(2 * pause, LONGEST_PAUSE_S)


def _judged(answer: Answer, what: str) -> tuple[dict[str, Any] | None, str]:
    """The reply, or None and why the same should be tried again. Raises `ApiError`, `StorageFailed`, `Closed`."""
    if answer.outcome is Outcome.CLOSED:
        raise Closed("the transport was closed")
    if answer.outcome is Outcome.DENIED:
        raise Unauthorized(f"{what}: {answer.body.decode()}")
    if answer.outcome is Outcome.NO_RESPONDERS:
        return None, (
            "nobody answers: start most of the cluster's servers, enable jetstream on the server, or make the stream "
            "with ensure_stream"
        )
    if answer.outcome is not Outcome.ANSWERED:
        return None, answer.outcome.value
    try:
        reply: dict[str, Any] = json.loads(answer.body)
        problem: dict[str, Any] | None = reply.get("error")
    except (ValueError, AttributeError):
        raise StorageFailed(f"{what}: something other than JetStream answered") from None
    if problem is None:
        return reply, ""
    number: int = problem.get("err_code", 0)
    text: str = problem.get("description", "no reason given")
    if number == _TOO_FEW_SERVERS and "storage" in text:  # enough servers, and none has room
        number = _NO_STORAGE
    if number == _TOO_FEW_SERVERS:
        return None, f"{text}: start more servers, or ask for fewer replicas"
    if (problem.get("code") in (429, 503) and number not in _REMEDIES) or number in _AGAIN:
        return None, text
    remedy = f": {_REMEDIES[number]}" if number in _REMEDIES else ""
    kind = FullError if number == _STREAM_FULL else ApiError
    raise kind(f"{what}: {text}{remedy}", number, text, str(reply.get("stream", "")))


def nanoseconds(seconds: float) -> int:
    """As JetStream counts time; fractions of a second are kept."""
    return round(seconds * 1_000_000_000)


def needed_changes(spec: StreamSpec, found: dict[str, Any]) -> dict[str, Any]:
    """The settings that must change in the stream configuration `found`, so that the stream fulfils `spec`."""
    settings = _settings(spec.beside(_spec_of(found)))
    del settings["allow_direct"]  # other clients may use direct reads; agentbus does not
    for key in ("allow_msg_ttl", "allow_atomic", "allow_batched", "allow_rollup_hdrs", "discard"):
        if settings[key] in (False, "old"):
            del settings[key]  # permissions of an existing stream stay, and so does its refusal when it is full
    if "metadata" in settings:  # a server writes there, too
        settings["metadata"] = {**found.get("metadata", {}), **settings["metadata"]}
    present: list[str] = found.get("subjects", [])
    missing = [subject for subject in spec.subjects if not any(matches(pattern, subject) for pattern in present)]
    settings["subjects"] = present + missing
    return {key: value for key, value in settings.items() if found.get(key, False) != value}


def _fixed() -> dict[str, Any]:
    return {"retention": "limits", "storage": "file"}


def _settings(spec: StreamSpec) -> dict[str, Any]:
    return {
        **_limits(spec.limits),
        "discard": "new" if spec.refuse_when_full else "old",
        "max_msgs_per_subject": spec.per_subject,
        "allow_atomic": spec.batches,
        "allow_batched": spec.bursts,
        "allow_msg_ttl": spec.message_ttl,
        "allow_rollup_hdrs": spec.per_subject > 0,
        "allow_direct": False,  # direct reads are answered by any copy, also by one that is behind
        **({"metadata": {_REVISION: str(spec.revision)}} if spec.revision else {}),
    }


def _spec_of(found: dict[str, Any]) -> StreamSpec:
    """The spec of a stream, from its configuration."""
    limits = StreamLimits(
        max_bytes=found.get("max_bytes", -1),
        max_age_s=found.get("max_age", 0) / 1_000_000_000,
        max_messages=found.get("max_msgs", -1),
        replicas=found.get("num_replicas", 1),
        duplicate_window_s=found.get("duplicate_window", 0) / 1_000_000_000,
    )
    revision: str = found.get("metadata", {}).get(_REVISION, "")
    return StreamSpec(
        name="",
        subjects=(),
        limits=limits,
        per_subject=found.get("max_msgs_per_subject", -1),
        revision=int(revision) if revision.isdecimal() else 0,
    )


def _limits(limits: StreamLimits) -> dict[str, Any]:
    window = min(limits.duplicate_window_s, limits.max_age_s) if limits.max_age_s > 0 else limits.duplicate_window_s
    return {
        "max_bytes": limits.max_bytes,
        "max_age": nanoseconds(limits.max_age_s),
        "max_msgs": limits.max_messages,
        "duplicate_window": nanoseconds(window),
        "num_replicas": limits.replicas,
    }
