"""Runs a stranger's program on an owner's table, between two approvals.

Every agent can read waiting approvals. The second approval therefore carries only a random id, and the result stays in
the owner's folder. Outputs, traps and errors all take that path, so that the broker sees the same messages for each.

The owner is its own approval desk. The node's `Approvals` agent would accept approvers that the terms do not name.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from .._lowlevel import full_name
from .._lowlevel.security import ApproverDecision, OwnApprovalDesk
from ..agents._handler_context import Context
from ..approvals import Question
from ..errors import ConfigurationError, ContentFailed, Refused, StorageFailed, error_text
from ..hire._provider import MAX_PROGRAM
from ..hire._sandbox import FEATURES, Outcome, require_wasmtime, run_with_seed
from ..users import claim_of
from ._codec import ProgramOutput, ReleaseOutput, RunAtData
from ._owner_folder import OwnerFolder, read_output
from ._request_files import ProgramRequest
from ._run_at import DEADLINE_S

MAX_OUTPUT = 64 << 10

Save = Callable[[ProgramRequest], None]
"""Stores the progress of a request. It runs in a thread."""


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

    async def run(self, message: RunAtData, ctx: Context) -> ProgramOutput:
        """Return the result of a request without an id. The node cancels this call when the asker leaves."""
        request = new_request(message, ctx, DEADLINE_S if ctx.deadline_s is None else ctx.deadline_s)
        read_module = partial(fetch_module, request.program, ctx)
        await read_module()  # Nobody should be asked about a program that cannot be fetched.
        await self.advance(request, ctx, read_module=read_module, save=lambda _: None)
        return await self.result_of(request, ctx)

    async def advance(
        self, request: ProgramRequest, ctx: Context, *, read_module: Callable[[], Awaitable[bytes]], save: Save
    ) -> None:
        """Take the remaining steps of a request, up to the second approval. Raises `Refused` after a rejection."""
        if not request.output_id:
            shown = RunAtData(program=request.program, features=request.features)
            await self._approve(request, "program", shown, ctx, save)
            async with self._turn:
                outcome = await self._execute(await read_module(), request.features, ctx)
            output_id = await in_folder(
                ctx, self._folder.store_output, request.asker, request.program, outcome.output, outcome.trap
            )
            await in_folder(ctx, save, replace(request, output_id=output_id))
            request.output_id = output_id
        await self._approve(request, "output", ReleaseOutput(id=request.output_id), ctx, save)

    def is_approved(self, request: ProgramRequest, stage: str, ctx: Context) -> bool:
        """Return whether a stage was approved by a person who is still an approver."""
        return stage in request.proofs and self.desk.still_counts(bytes.fromhex(request.proofs[stage]), ctx)

    async def result_of(self, request: ProgramRequest, ctx: Context) -> ProgramOutput:
        """Read the result of a request whose output is approved."""
        try:
            stored = await ctx.work(read_output, self._folder.path, request.output_id)
        except ConfigurationError:
            raise Refused(f"{ctx.me} has deleted the result. Send the program again as a new request") from None
        return ProgramOutput(output=stored["output"], failure=stored["failure"])

    async def _execute(self, module: bytes, features: list[str], ctx: Context) -> Outcome:
        try:
            # The seed is constant. Bytes derived from the table would look harmless, but confirm a guess of it.
            return await ctx.work(run_with_seed, module, *self._arguments, features, b"", process=True)
        except Exception as error:  # Even the kind of error may depend on the table.
            return Outcome(trap=f"{type(error).__name__}: {error_text(error)}")

    async def _approve(
        self, request: ProgramRequest, stage: str, shown: RunAtData | ReleaseOutput, ctx: Context, save: Save
    ) -> None:
        """Wait for an approver unless the stage is approved, and record the decision before it takes effect."""
        if self.is_approved(request, stage, ctx):
            return
        question = Question(
            approval=f"data-{stage}",
            agent=ctx.me,
            behavior="run_program",
            sender=request.asker,
            message_id=request.message_id,
            type=full_name(shown),
            payload=shown.SerializeToString(),
            wait_s=request.expires_s - ctx.clock(),
            origin=request.origin,
            user=request.user,
        )

        async def record(decision: ApproverDecision) -> None:
            fields = {"program": request.program, **({"id": request.output_id} if stage == "output" else {})}
            fields.update(outcome=decision.outcome, by=decision.by, reason=decision.reason)
            await ctx.work(partial(self._folder.append, stage, request.asker, ctx.clock(), **fields))
            proofs = request.proofs if decision.refusal else {**request.proofs, stage: decision.proof.hex()}
            await in_folder(ctx, save, replace(request, proofs=proofs, refusal=decision.refusal))
            request.proofs = proofs
            request.refusal = decision.refusal

        await self.desk.approve(request.approval_ids[stage], question, ctx, record)


def new_request(message: RunAtData, ctx: Context, lifetime_s: float, request_id: str = "") -> ProgramRequest:
    """Create the request for the message that `ctx` handles. Raises `Refused`."""
    if not set(message.features) <= set(FEATURES):
        raise Refused(f"{ctx.me} supports only the options {' and '.join(FEATURES)}. Omit the other options")
    return ProgramRequest(
        id=request_id,
        asker=ctx.sender,
        user=claim_of(ctx.user),
        origin=ctx.origin,
        message_id=ctx.message_id,
        program=message.program,
        features=sorted(set(message.features)),
        expires_s=ctx.clock() + lifetime_s,
        approval_ids={stage: secrets.token_hex(8) for stage in ("program", "output")},
    )


async def in_folder[T](ctx: Context, function: Callable[..., T], *arguments: object) -> T:
    """Run a file operation in a thread. Only the owner's log shows the cause of a failure."""
    try:
        return await ctx.work(function, *arguments)
    except OSError as error:
        ctx.log.warning("the owner cannot use its folder", error=error_text(error))
        raise StorageFailed("the owner cannot use its folder. Ask the owner to check its log") from None


async def fetch_module(address: str, ctx: Context) -> bytes:
    """Fetch a program from the content store. Raises `Refused`."""
    try:
        async with ctx.content.open(address) as file:
            if (size := await file.size()) > MAX_PROGRAM:
                raise Refused(f"the program has {size} bytes. An owner runs at most {MAX_PROGRAM}")
            module = await file.read()
    except ContentFailed as error:
        raise Refused(f"{ctx.me} cannot fetch the program: {error_text(error)}") from None
    # A wrong file would cost two approvals. The sandbox also accepts the text format, which may start with a comment.
    if not module.lstrip().startswith((b"\0asm", b"(", b";;")):
        raise Refused("the program is not a WebAssembly module. Compile it for wasm32-wasi, and send the .wasm file")
    return module
