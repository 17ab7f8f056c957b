"""`run_at`, the asker's side of compute-to-data."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from .._lowlevel import Speaker
from .._support._validation import check_duration, number, shown, text
from ..errors import (
    Busy,
    ConfigurationError,
    DeadlineExceeded,
    HandlerFailed,
    NoResponders,
    NotConnected,
)
from ..hire._sandbox import feature_names
from ._codec import PollProgram, ProgramOutput, ProgramStatus, RunAtData

DEADLINE_S = 86_400.0
KEEP_S = 30 * 86_400.0
"""Seconds for which an owner keeps a request that has an id."""
MAX_ID = 256
SHORTEST_POLL_S = 0.1
LONGEST_POLL_S = 30.0


async def run_at(
    node: Speaker,
    program: str,
    *,
    to: str,
    id: str | None = None,  # noqa: A002 - as in `request`
    deadline_s: float = DEADLINE_S,
    fixed_clock: bool = False,
    seeded_random: bool = False,
) -> bytes:
    """Run a WebAssembly program on the table of a `TableOwner`, and return the program's standard output.

    The program and its result each need approval (see docs/guides/private-programs.md).
    The output is limited to 64 KiB.

    The input is comma-separated UTF-8 with one header line. It includes the column `person` and the columns that the
    terms do not list. Listed columns are named as in the terms, and their numbers have a decimal point, but are not
    rounded or limited to the bounds.

    A trap or any other error also leaves the owner only after approval. The result stays in ``outputs/`` in the owner's
    folder until someone deletes it. `agentbus data show` prints it completely, and escapes every byte that is not
    printable ASCII. `agentbus data log` shows both decisions. An approver's ``--reason`` is public, so it must not
    quote the output.

    With `id`, the owner stores the request in its folder for 30 days, and keeps processing it even if you
    disconnect or the owner restarts.

    A later call by the same asker and user, with the same id, program and options, gets the outcome of
    that request, including a rejection. After the 30 days, such a call starts a new request. A waiting call polls the
    owner at least every 30 s, and waits through outages. If an approver is removed from the terms or revoked, that
    person's approval must be given again before the program runs or the result is sent. Up to 100 programs of one
    asker can be waiting to run.

    Ocean Protocol calls this approach compute-to-data. `agentbus approve ls` shows the first approval as
    ``data-program``, with the program's address, and the second as ``data-output``, with only a random id.

    Args:
        program: The address from ``node.content.put``.
        id: An id that you choose, with at most 256 characters. Without an id, the request is withdrawn when you or
            the owner stop or lose the connection, and both approvals are then needed again.
        deadline_s: How long this call waits for the run and both approvals together.
        fixed_clock: As for `agentbus.hire.run_wasm`.
        seeded_random: See `agentbus.hire.run_wasm`. The bytes are the same in every run, so they reveal nothing about
            the table.

    Raises:
        Refused: The owner's terms do not allow the program, or an approver has rejected the program or its result.
        HandlerFailed: The program has failed, and an approver has allowed you to see the cause. The error's
            `error_type` is ``"Trap"``.
        NoResponders: The owner is not running when the call starts. A stored request is not affected.
        DeadlineExceeded: An approval was not given in time, or the owner has stopped responding.
    """
    if not isinstance(program, str):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"{shown(program)} is not an address. Pass the result of `node.content.put(program)`")
    if not 0 < number("deadline_s", deadline_s) < inf:
        raise ConfigurationError(f"deadline_s={shown(deadline_s)} is invalid. Use seconds above 0")
    check_duration("deadline_s", deadline_s)
    features = feature_names(fixed_clock=fixed_clock, seeded_random=seeded_random)
    return await send_program(node, RunAtData(program=program, features=features), text("to", to), id, deadline_s)


async def send_program(
    node: Speaker,
    request: RunAtData,
    to: str,
    request_id: str | None,
    deadline_s: float,
    on_progress: Callable[[str], object] = str,
) -> bytes:
    """Implement `run_at`. For a request with an id, `on_progress` receives a sentence whenever its status changes."""
    if request_id is not None and not 0 < len(text("id", request_id)) <= MAX_ID:
        raise ConfigurationError(f"id={shown(request_id)} is invalid. Use an id with 1 to {MAX_ID} characters")
    if request_id:
        reply = await _poll(node, PollProgram(id=request_id, request=request), to, deadline_s, on_progress)
    else:
        reply = await node.request(request, ProgramOutput, to=to, timeout_s=deadline_s)
    if reply.failure:
        raise HandlerFailed(f"the program has failed at {to}: {reply.failure}", error_type="Trap")
    return reply.output


async def _poll(
    node: Speaker, message: PollProgram, to: str, deadline_s: float, on_progress: Callable[[str], object]
) -> ProgramOutput:
    """Poll at growing intervals until the result is approved."""
    now = asyncio.get_running_loop().time
    started_s = now()
    expires_s = inf  # A later poll would submit the request again.
    progress = ""
    while (left_s := min(started_s + deadline_s, expires_s) - now()) > 0:
        sent_s = now()
        try:
            status = await node.request(message, ProgramStatus, to=to, timeout_s=left_s)
        except (Busy, DeadlineExceeded, NoResponders, NotConnected) as error:
            if not progress and isinstance(error, NoResponders):
                raise NoResponders(
                    f"no owner named {to!r} is running with a table. An owner keeps the requests that it has stored, "
                    "so check the name, or ask again later with the same id"
                ) from None
            if not progress:  # The owner has not confirmed the request.
                raise
            if now() >= sent_s + left_s:
                break
            current = f"{to} has stored the request {message.id!r}, but is unavailable ({type(error).__name__})"
        else:
            if status.HasField("result"):
                return status.result
            expires_s = sent_s + status.remaining_s
            current = f"{to} has stored the request {message.id!r}, whose {status.waits_for} needs approval"
            if status.waits_for == "output":  # The status omits the end of the run, whose time depends on the table.
                current += " once the approved program has finished"
        if current != progress:
            progress = current
            on_progress(progress)
        interval_s = min(LONGEST_POLL_S, max(SHORTEST_POLL_S, (now() - started_s) / 10))
        await asyncio.sleep(min(interval_s, sent_s + left_s - now()))
    if now() >= expires_s:
        raise DeadlineExceeded(f"the request {message.id!r} has expired at {to}. Send it again to start a new request")
    raise DeadlineExceeded(f"{progress}. Ask again later with the same id")
