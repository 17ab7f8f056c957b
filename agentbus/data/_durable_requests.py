"""Continues the requests for programs that have an id, while their askers are away and across the owner's restarts.

Two approvals can take days, so no message waits for them. A task of the owner advances each request, and stores every
step in the owner's folder. The asker polls, and gets the result after the second approval. The broker stores nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial

from .._concurrency._tasks import OwnedTasks, cancel_and_wait
from ..agents._handler_context import Context
from ..errors import AgentBusError, Refused, StorageFailed
from ._approved_programs import ApprovedPrograms, fetch_module, in_folder, new_request
from ._codec import PollProgram, ProgramStatus
from ._request_files import ProgramRequest, RequestFiles
from ._run_at import KEEP_S, MAX_ID

MAX_WAITING = 100
"""The number of one asker's requests that may wait for their run. It bounds the modules on the owner's disk."""
SWEEP_S = 60.0
"""Seconds between two checks for expired requests."""


class DurableRequests:
    """The stored requests of one running `TableOwner`. Use it within `resumed`.

    Args:
        ctx: The context of the owner's lifespan, which outlasts the askers' messages.
    """

    def __init__(self, programs: ApprovedPrograms, files: RequestFiles, ctx: Context) -> None:
        self._programs = programs
        self._files = files
        self._ctx = ctx
        self._requests: dict[str, ProgramRequest] = {}
        self._advancing: dict[str, asyncio.Task[None]] = {}  # The latest task of each request, which may have ended.
        self._tasks = OwnedTasks()
        self._changing = asyncio.Lock()  # Held while requests are added or removed.

    @asynccontextmanager
    async def resumed(self, askers: Collection[str]) -> AsyncGenerator[None]:
        """Continue the stored requests of these askers during the block."""
        self._requests = {request.key: request for request in await in_folder(self._ctx, self._files.load)}
        await self._remove_expired()
        async with self._tasks:
            for request in self._requests.values():
                if request.asker in askers and not request.refusal:
                    self._keep_advancing(request)
            self._tasks.spawn(self._sweep(), f"{self._ctx.me}: expired requests")
            yield

    async def poll(self, message: PollProgram, ctx: Context) -> ProgramStatus:
        """Return the status of a request, after storing the request if it is new. Raises `Refused`."""
        if not 0 < len(message.id) <= MAX_ID:
            raise Refused(f"the id has {len(message.id)} characters. Use an id with 1 to {MAX_ID} characters")
        await self._remove_expired()
        sent = new_request(message.request, ctx, KEEP_S, message.id)
        request = self._requests.get(sent.key) or await self._add(sent, ctx)
        if (request.program, request.features) != (sent.program, sent.features):
            options = " and ".join(request.features) or "no options"
            raise Refused(
                f"the id {request.id!r} belongs to your request for the program {request.program} with {options}. "
                "Send the same program and options to continue that request, or choose a new id"
            )
        if request.refusal:
            raise Refused(request.refusal)
        if self._programs.is_approved(request, "output", ctx):
            return ProgramStatus(result=await self._programs.result_of(request, ctx))
        self._keep_advancing(request)
        may_run = bool(request.output_id) or self._programs.is_approved(request, "program", ctx)
        return ProgramStatus(waits_for="output" if may_run else "program", remaining_s=request.expires_s - ctx.clock())

    async def _add(self, request: ProgramRequest, ctx: Context) -> ProgramRequest:
        module = await fetch_module(request.program, ctx)
        async with self._changing:
            if request.key not in self._requests:  # A second process of the asker may have been faster.
                waiting = sum(each.asker == request.asker and each.needs_module for each in self._requests.values())
                if waiting >= MAX_WAITING:
                    raise Refused(
                        f"{waiting} of your programs are waiting at {ctx.me}. Ask its approvers to review them first"
                    )
                await in_folder(ctx, self._files.add, request, module)
                self._requests[request.key] = request
            return self._requests[request.key]

    def _keep_advancing(self, request: ProgramRequest) -> None:
        """Start the request's task unless it runs. If the last task has failed, also raise its error for the asker."""
        last = self._advancing.get(request.key)
        if last is not None and not last.done():
            return
        work = self._programs.advance(
            request,
            self._ctx,
            read_module=partial(in_folder, self._ctx, self._files.read_module, request),
            save=self._files.save,
        )
        self._advancing[request.key] = self._tasks.spawn(work, f"{self._ctx.me}: program", expected=AgentBusError)
        if last is not None:
            last.result()

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            with suppress(StorageFailed):  # The failure is logged, and the next start deletes the files.
                await self._remove_expired()

    async def _remove_expired(self) -> None:
        async with self._changing:
            for request in [each for each in self._requests.values() if each.expires_s <= self._ctx.clock()]:
                del self._requests[request.key]
                if (task := self._advancing.pop(request.key, None)) is not None:
                    await cancel_and_wait(task)
                await in_folder(self._ctx, self._files.remove, request)
