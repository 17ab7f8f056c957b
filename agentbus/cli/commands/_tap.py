"""Print decoded messages live as they pass through the broker, until Ctrl-C.

The default, REALM.ev.>, matches all events of the realm. Requests use REALM.to.>, and replies use REALM.in.>.

Types come from the running agents, or from --import, --descriptors or --proto. Fields of unknown types are shown by
number.

If printing cannot keep up, the oldest messages are dropped and counted.

The chunks of a streaming reply are shown with their numbers. The Signs messages between them are heartbeats.

With --identity, each line shows the result of the signature check: verified:NODE, UNSIGNED, or REFUSED with a reason.
The role observer can read live events. The role operator can also read messages to a named agent (REALM.to.*.*),
requests to any agent (REALM.any.*) and durable events (REALM.log.>).
"""

from __future__ import annotations

import asyncio
import time
from argparse import ArgumentParser, Namespace
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus._support._subjects import check_name, check_subject
from agentbus._text._strings import plural
from agentbus.errors import DeadlineExceeded
from agentbus.messaging._encoding._serialization import PLAIN
from agentbus.transports._domains import EXPECTED_STREAM, NO_STREAM
from agentbus.transports._interface import Headers

from .. import _output as output
from .._broker_connection import linked
from .._common_options import add_link, add_types, count, seconds
from .._error_output import printable
from .._types._message_decoding import DecodedMessage, open_body
from .._types._message_type_registry import KnownTypes, load_types
from .._types._remote_type_resolver import TypeResolver

if TYPE_CHECKING:
    from .._signature_verification import CapturedFrameVerifier


WAITING = 10_000
"""The maximum number of frames that wait to be printed. Beyond it, the oldest are dropped."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "subject", nargs="?", metavar="SUBJECT", help="the subject or pattern to subscribe to (default: REALM.ev.>)"
    )
    parser.add_argument(
        "--type",
        action="append",
        default=[],
        dest="types",
        help="print only messages of this type, given by its full or short name; repeatable",
    )
    parser.add_argument("--count", type=count, metavar="N", help="exit after this many messages")
    parser.add_argument("--timeout", type=seconds, metavar="TIME", help="exit after this time")
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:

    run_async(tap(arguments))
    return 0


class FrameBacklog:
    """A bounded queue of frames that drops the oldest. Frames are decoded only when they are printed."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[tuple[float, str, bytes, str, Headers | None]] = asyncio.Queue(WAITING)
        self.dropped = 0

    def put(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """Receive a message from the transport."""
        if headers is not None and headers.get(EXPECTED_STREAM) == NO_STREAM:  # a node's probe for a second log
            return
        if self._queue.full():
            self._queue.get_nowait()
            self.dropped += 1
        self._queue.put_nowait((time.time(), subject, body, reply, headers))

    async def get(self) -> tuple[float, str, bytes, str, Headers | None]:
        """Return the oldest frame with its arrival time."""
        return await self._queue.get()


async def tap(arguments: Namespace) -> None:
    """Print messages until ``--count`` or ``--timeout`` is reached, or the task is cancelled."""
    realm = check_name(arguments.realm, "realm")
    subject = check_subject(arguments.subject or f"{realm}.ev.>", pattern=True)
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()
    backlog = FrameBacklog()
    async with linked(arguments.url, realm, arguments.identity) as link:
        link.transport.subscribe(subject, backlog.put)
        await link.transport.flush()
        output.note(f"listening to {subject}")
        try:
            async with asyncio.timeout(arguments.timeout):
                await _show(arguments, backlog, known, TypeResolver(link, realm, known), _onlooker(arguments))
        except TimeoutError:
            if arguments.count:
                wanted = plural(arguments.count, "message")
                text = f"fewer than {wanted} on {subject!r} within {arguments.timeout:g} s"
                raise DeadlineExceeded(text) from None
        finally:
            if backlog.dropped:
                output.note(f"not shown: {backlog.dropped} frames that came faster than they could be printed")


def _onlooker(arguments: Namespace) -> CapturedFrameVerifier | None:
    if arguments.identity is None:
        return None  # Without an identity, the extra `security` is not needed.
    from .._signature_verification import CapturedFrameVerifier

    return CapturedFrameVerifier(arguments.identity)


async def _show(
    arguments: Namespace,
    backlog: FrameBacklog,
    known: KnownTypes,
    learner: TypeResolver,
    onlooker: CapturedFrameVerifier | None,
) -> None:
    shown = 0
    while True:
        at_s, subject, body, reply, headers = await backlog.get()
        if body == PLAIN:  # A publisher tests whether anybody subscribes.
            continue
        look = partial(onlooker.look, at_s=at_s) if onlooker is not None else None
        for seen in open_body(subject, body, reply, headers, known, look):
            if arguments.types and not any(_called(seen.type, name) for name in arguments.types):
                continue
            _print(await learner.decoded(seen), arguments.json)
            shown += 1
            if shown == arguments.count:
                return


def _called(full_name: str, name: str) -> bool:
    return full_name == name or full_name.endswith(f".{name}")


def _print(seen: DecodedMessage, as_json: bool) -> None:
    if as_json:
        output.record(seen.as_json())
        return
    at = datetime.fromtimestamp(seen.time_us / 1e6, UTC) if 0 < seen.time_us < 1 << 57 else datetime.now(UTC)
    signed = (seen.signature.as_text(),) if seen.signature is not None else ()
    parts = (f"{at.astimezone():%H:%M:%S.%f}"[:-3], seen.subject, seen.source or "-", *signed, seen.as_text())
    output.line(printable("  ".join(parts)))
