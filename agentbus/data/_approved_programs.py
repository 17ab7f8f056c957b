"""Runs a stranger's program on an owner's table, between two approvals.

Every agent can read waiting approvals. The second approval therefore carries only a random id, and the result stays in
the owner's folder. Outputs, traps and errors all take that path, so that the broker sees the same messages for each.

The owner is its own approval desk. The node's `Approvals` agent would accept approvers that the terms do not name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from .._lowlevel import full_name
from .._lowlevel.security import OwnApprovalDesk
from ..agents._handler_context import Context
from ..approvals import Question
from ..errors import ContentFailed, Refused, StorageFailed, error_text
from ..hire._provider import MAX_PROGRAM
from ..hire._sandbox import FEATURES, Outcome, require_wasmtime, run_with_seed
from ..users import claim_of
from ._codec import ProgramOutput, ReleaseOutput, RunAtData
from ._owner_folder import OwnerFolder
from ._run_at import DEADLINE_S

MAX_OUTPUT = 64 << 10


class ApprovedPrograms:
    """The programs of one `TableOwner`, and their waiting approvals.

    Raises:
        ConfigurationError: A key is invalid, or the extra ``wasm`` is not installed.
    """

    def __init__(self, approvers: Sequence[str], table: bytes, folder: OwnerFolder, fuel: int, memory: int) -> None:
        require_wasmtime()
        self.desk = OwnApprovalDesk(approvers)
        self._arguments = (table, fuel, memory, MAX_OUTPUT)
        self._folder = folder
        self._turn = asyncio.Lock()

    async def run(self, request: RunAtData, ctx: Context) -> ProgramOutput:
        """Return the program's result after both approvals. Raises `Refused` if an approver rejects either."""
        address, features = request.program, sorted(set(request.features))
        if not set(features) <= set(FEATURES):
            raise Refused(f"{ctx.me} supports only the options {' and '.join(FEATURES)}. Leave the others out")
        await _read_program(address, ctx)  # Nobody should be asked about a program that cannot be fetched.
        await self._approval("program", RunAtData(program=address, features=features), ctx, program=address)
        async with self._turn:
            program = await _read_program(address, ctx)
            try:
                # The seed is constant. Bytes derived from the table would look harmless, but confirm a guess of it.
                outcome = await ctx.work(run_with_seed, program, *self._arguments, features, b"", process=True)
            except Exception as error:  # Even the kind of error may depend on the table.
                outcome = Outcome(trap=f"{type(error).__name__}: {error_text(error)}")
        try:
            name = await ctx.work(self._folder.store_output, ctx.sender, address, outcome.output, outcome.trap)
        except OSError:
            raise StorageFailed("the owner cannot write to its folder. Tell the owner") from None
        await self._approval("output", ReleaseOutput(id=name), ctx, program=address, id=name)
        return ProgramOutput(output=outcome.output, failure=outcome.trap)

    async def _approval(self, kind: str, shown: RunAtData | ReleaseOutput, ctx: Context, **fields: str) -> None:
        """Wait for an approver, and record the decision. The node cancels the wait at the asker's deadline."""
        wait_s = DEADLINE_S if ctx.deadline_s is None else ctx.deadline_s
        question = Question(
            approval=f"data-{kind}",
            agent=ctx.me,
            behavior="run_program",
            sender=ctx.sender,
            message_id=ctx.message_id,
            type=full_name(shown),
            payload=shown.SerializeToString(),
            wait_s=wait_s,
            origin=ctx.origin,
            user=claim_of(ctx.user),
        )

        async def record(**decision: str) -> None:
            await ctx.work(partial(self._folder.append, kind, ctx.sender, ctx.clock(), **fields, **decision))

        await self.desk.approve(question, ctx, record)


async def _read_program(address: str, ctx: Context) -> bytes:
    try:
        async with ctx.content.open(address) as file:
            if (size := await file.size()) > MAX_PROGRAM:
                raise Refused(f"the program has {size} bytes. An owner runs at most {MAX_PROGRAM}")
            return await file.read()
    except ContentFailed as error:
        raise Refused(f"{ctx.me} cannot fetch the program: {error_text(error)}") from None
