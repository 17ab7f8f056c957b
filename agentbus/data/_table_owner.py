"""`TableOwner`, the agent that answers questions about a private table."""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import datetime
from typing import TYPE_CHECKING, Any, ClassVar

from .._lowlevel import create_once
from .._support._message_limits import STREAMING_CONCURRENCY
from .._support._validation import count, shown
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..errors import BudgetExceeded, ConfigurationError, Refused
from ._ask import combined
from ._budget_owner import BudgetOwner
from ._codec import (
    AnswerReply,
    AnswerRequest,
    AskStatistic,
    DataOffer,
    DescribeData,
    NoisyNumbers,
    PollProgram,
    ProgramOutput,
    ProgramStatus,
    RunAtData,
    WaitingReply,
    WaitingRequest,
    read_columns,
    write_columns,
)
from ._csv_file import folded
from ._noise import opendp, with_noise
from ._owner_folder import Record, iso_time
from ._private_table import read_table
from ._questions import TableQuery, WrittenQuestion
from ._request_files import RequestFiles
from ._spent_totals import EPSILON
from ._terms import Terms, epsilon_text

if TYPE_CHECKING:  # These modules need two more extras.
    from ._approved_programs import ApprovedPrograms
    from ._durable_requests import DurableRequests


class TableOwner(BudgetOwner):
    """Answers questions about a private table with differential privacy, and runs approved programs on the table.

    The agent is named after its node. The constructor reads and checks the table. If the broker has storage, the agent
    holds a lease on its name, and a second owner of that name neither starts nor stands by.

    The table stays in memory, and a changed file is read only at the next start. At its start, the owner logs the
    summary of `agentbus data check` without the content of any cell. Askers see neither the summary nor errors in the
    file. Apart from the noisy numbers, replies reveal nothing about the rows, not even their number. A filter that
    matches one person or nobody is answered too, because a refusal would reveal that. Without identities, the owner
    warns that it cannot verify the names of askers.

    Each new answer is recorded in `folder` before it is sent, with the asker, the question, the epsilon, the values and
    the margin. New terms or a new table do not reset the budget. A repeated question gets its stored answer, even from
    another asker or after the table has changed. It is charged again after a change to `edition`, `person`, `decimal`,
    `rows_per_person`, `columns`, `encoding`, `header` or `missing`. The owner does not start if the records are
    damaged. If they are moved or changed while it runs, it answers no new question until it is restarted.

    Before an answer is sent, the spent total is also stored on the broker, without expiry. If that fails, the asker
    gets `StorageFailed`, and a retry is not charged twice. The owner uses the larger of the broker's total and the
    folder's total, and logs a warning if they differ. Questions whose answers are missing from the folder are charged
    again. The total is the key `NAME.spent` in the bucket `checkpoints`. With identities, only a node that is enrolled
    for this name or for `*` can write the key. Such a node, or whoever controls the broker, can use up the budget, but
    cannot lower the folder's total.

    To move an owner, stop it and copy its folder. After a crash, the owner waits 12 s for its old lease to end, but
    after an ordinary stop it starts at once. An owner that cannot renew its lease for 12 s logs a warning, and answers
    with `Busy` until the storage is back. If another owner has taken the name by then, the first owner fails, as do its
    restarts, and it stops. The lease is in the same bucket as the total, at the hub if the realm has sites.

    Repeats and refusals are only counted, and `agentbus data log` shows these counts after the records.

    Args:
        table: The path of a CSV file.
        terms: The owner's rules, which define the permitted questions, who may ask them, and the privacy budget.
        folder: The folder that records the answers and the spent budget. Only one owner can use it at a time.
        new: Allows a `folder` without records, for the first start. It never resets records or the total on the broker.
        fuel: A program's approximate instruction limit.
        memory: A program's memory limit in bytes.

    Raises:
        BadInput: The table cannot be read, or does not fit the terms.
        ConfigurationError: The folder has no records and `new` is false, or a required package extra is not installed.
    """

    # If the broker's total is larger, the owner records the missing amount in the folder with its next new answer.

    description: ClassVar[str] = "Answers questions about a private table."
    work_limit: ClassVar[int] = 3  # a question, a program and the record of an approval
    __agentbus_singleton__: ClassVar[str] = "each copy would spend the privacy budget separately"
    __agentbus_no_failover__ = "the privacy budget is stored in a local folder, so a standby would spend it again"

    def __init__(
        self,
        table: str | os.PathLike[str],
        terms: Terms,
        *,
        folder: str | os.PathLike[str],
        new: bool = False,
        fuel: int = 10**11,
        memory: int = 1 << 30,
    ) -> None:
        if not isinstance(terms, Terms):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f'terms={shown(terms)} is invalid. Pass Terms.load("terms.toml")')
        if min(count("fuel", fuel), count("memory", memory)) < 1:
            raise ConfigurationError(f"fuel={fuel} or memory={memory} is too small. Use whole numbers above 0")
        super().__init__(terms.askers, folder, new)
        self._terms = terms
        # A restart must not read the table again, because its errors quote cells and would reach the realm's history.
        self._read_at = create_once(self, "read_at", lambda: iso_time(time.time()))
        self._table = create_once(self, "table", lambda: read_table(table, terms))
        opendp()
        self._fingerprint = _fingerprint(terms)
        self._answers: dict[tuple[str, int, str], Record] = {}
        self._programs: ApprovedPrograms | None = None
        self._requests: DurableRequests | None = None
        if terms.approvers:
            from . import _approved_programs

            self._programs = _approved_programs.ApprovedPrograms(
                terms.approvers, self._table.clean, self._folder, fuel, memory
            )

    @lifespan
    async def use_folder(self, ctx: Context) -> AsyncIterator[None]:
        """Take the name and the folder, and load the spent budget and the stored answers."""
        async with self._serving(self._table.summary, ctx) as all_records:
            records = [record for record in all_records if record["kind"] == "statistic"]
            marked = _fingerprint(self._terms, one_row_per_line=True)
            current = [each for each in records if each["terms"] in (self._fingerprint, marked)]
            self._answers = {(each["question"], each["millionths"], self._fingerprint): each for each in current}
            async with self._resumed_requests(ctx):
                yield

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return the columns with their bounds and categories, and the budget that is left."""
        await self._lease.check(ctx)
        terms = self._terms
        return DataOffer(
            kind="table",
            columns=write_columns(terms.columns.values()),
            budget=terms.budget,
            left=self._left(),
            edition=terms.edition,
            programs=self._programs is not None,
            rows_per_person=terms.rows_per_person,
        )

    @rpc(AskStatistic, NoisyNumbers)
    async def statistic(self, request: AskStatistic, ctx: Context) -> NoisyNumbers:
        """Answer a question with noise, and charge its epsilon to the budget."""
        async with self._admitted(ctx):
            query = self._query(request, ctx.me)
            async with self._spending(ctx):
                record = await ctx.work(self._answer, query, request.millionths, ctx.sender, ctx.me, ctx.clock())
        # A stored record may have only the time of the answer, before which the table had been read.
        read_at = datetime.fromisoformat(record.get("read_at") or record["time"])
        return NoisyNumbers(numbers=record["answer"], read_at_s=int(read_at.timestamp()))

    @rpc(RunAtData, ProgramOutput, concurrency=STREAMING_CONCURRENCY)
    async def run_program(self, request: RunAtData, ctx: Context) -> ProgramOutput:
        """Run a WASI module on the table. A person must approve the program, and then its result."""
        async with self._admitted(ctx):
            if self._programs is None:
                raise _no_programs(ctx.me)
        output = await self._programs.run(request, ctx)
        await self._lease.check(ctx)  # The approvals may have taken a day.
        return output

    @rpc(PollProgram, ProgramStatus, concurrency=STREAMING_CONCURRENCY)
    async def poll_program(self, request: PollProgram, ctx: Context) -> ProgramStatus:
        """Accept a program under an id, or report its status. The request continues while the asker is away."""
        async with self._admitted(ctx):
            if self._requests is None:
                raise _no_programs(ctx.me)
        return await self._requests.poll(request, ctx)

    @rpc(WaitingRequest, WaitingReply, unsigned="allow")  # `agentbus approve` sends plain protobuf.
    async def waiting_approvals(self, request: WaitingRequest, ctx: Context) -> WaitingReply:
        """List the programs and results that wait for approval."""
        if self._programs is None:
            return WaitingReply(realm=ctx.realm, node=ctx.node)
        return self._programs.desk.waiting(request.id, ctx)

    @rpc(AnswerRequest, AnswerReply, unsigned="allow")  # The answer has its own signature.
    async def take_approval(self, request: AnswerRequest, ctx: Context) -> AnswerReply:
        """Process an approver's signed answer."""
        if self._programs is None:
            return AnswerReply(node=ctx.node)
        return await self._programs.desk.take_answer(request, ctx)

    def _resumed_requests(self, ctx: Context) -> AbstractAsyncContextManager[None]:
        if self._programs is None:
            return nullcontext()
        from . import _durable_requests

        self._requests = _durable_requests.DurableRequests(self._programs, RequestFiles(self._folder.path), ctx)
        return self._requests.resumed(self._askers)

    def _left(self) -> int:
        return max(0, self._terms.budget - self._totals.spent(EPSILON))

    def _query(self, request: AskStatistic, owner: str) -> TableQuery:
        """Check a question against the terms. Raises `Refused`."""
        columns, rows = self._terms.columns, self._terms.rows_per_person
        for name, column in read_columns(request.columns).items():
            if name not in columns or columns[name].domain != column.domain:
                raise Refused(f"the terms of {owner} for {column.name!r} have changed. Ask again")
        if (request.rows_per_person or 1) != rows:
            raise Refused(
                f"{owner} has rows_per_person = {rows}, but the question assumes {request.rows_per_person or 1}, so "
                "its margin would be wrong. Upgrade agentbus at the asker, and ask again"
            )
        if not request.millionths:
            raise Refused("epsilon is 0. Use at least one millionth")
        try:
            question = WrittenQuestion(request.kind, request.column, request.step, tuple(request.where))
            return TableQuery(question, columns, rows)
        except ConfigurationError as error:
            raise Refused(str(error)) from None

    def _answer(self, query: TableQuery, millionths: int, asker: str, owner: str, now_s: float) -> Record:
        """Check, compute, record and charge in one thread, so that a cancellation cannot separate these steps."""
        key = (str(query), millionths, self._fingerprint)
        about: Record = {"question": key[0], "millionths": millionths, "terms": self._fingerprint}
        with self._folder.lock:
            if key in self._answers:
                self._counts.add("repeat", asker, now_s, about)
                return self._answers[key]
            if millionths > self._left():
                raise BudgetExceeded(
                    f"the question needs an epsilon of {epsilon_text(millionths)}, but {owner} has "
                    f"{epsilon_text(self._left())} left. Use a smaller epsilon, or repeat an earlier question"
                )
            exact = query.measure(self._table.cells, self._table.summary.rows)
            answer = with_noise(exact, query, millionths)
            values, margin = combined(query, millionths, [answer])
            record: Record = {**about, "answer": answer, "values": values, "margin": margin, "read_at": self._read_at}
            self._totals.charge("statistic", asker, now_s, **record)
            self._answers[key] = record
            return record


def _no_programs(owner: str) -> Refused:
    return Refused(f"{owner} runs no programs, because its terms name no approvers. Ask for a statistic")


def _fingerprint(terms: Terms, *, one_row_per_line: bool = False) -> str:
    """Hash the terms that decide an answer. A larger budget or another asker does not make a retry cost again.

    Args:
        one_row_per_line: Include this setting, as some stored answers do. It only decides whether a table is refused.
    """
    domains = sorted((name, column.domain) for name, column in terms.columns.items())
    parts: list[Any] = [terms.edition, folded(terms.person), terms.decimal, domains]
    # A setting at its default is left out, so that answers which were stored before the setting existed stay free.
    parts += [setting for setting in terms.csv_format.given.items() if setting[0] != "one_row_per_line"]
    if one_row_per_line:
        parts.append(("one_row_per_line", True))
    if terms.rows_per_person != 1:
        parts.append(("rows_per_person", terms.rows_per_person))
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()
