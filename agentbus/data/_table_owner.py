"""`TableOwner`, the agent that answers questions about a private table."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, ClassVar

from .._validation import count, shown
from ..agents._agent import Agent, kept
from ..agents._behavior_specs import AT_ONCE
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..errors import BudgetExceeded, ConfigurationError, Refused
from ._codec import (
    AnswerReply,
    AnswerRequest,
    AskStatistic,
    DataOffer,
    DescribeData,
    NoisyNumbers,
    ProgramOutput,
    RunAtData,
    WaitingReply,
    WaitingRequest,
    read_columns,
    write_columns,
)
from ._noise import opendp, with_noise
from ._owner_folder import OwnerFolder
from ._private_table import read_table
from ._questions import TableQuery, WrittenQuestion
from ._terms import Terms, check_asker, epsilon_text, folded

if TYPE_CHECKING:  # This module needs two more extras.
    from ._approved_programs import ApprovedPrograms


def warn_of_unverified_askers(ctx: Context) -> None:
    """Log a warning if the node cannot verify the names of senders."""
    if ctx._port().bus.guard is None:  # pyright: ignore[reportPrivateUsage]
        ctx.log.warning("this node has no identity, so anybody can use the name of an asker")


class TableOwner(Agent):
    """Answers questions about a private table with differential privacy, and runs approved programs on the table.

    The agent is named after its node. The constructor reads and checks the table.

    Args:
        table: The path of a CSV file with one row for each person.
        terms: The owner's rules, which define the permitted questions, who may ask them, and the privacy budget.
        folder: The folder in which the agent records each answer. These records show how much of the privacy budget has
            been spent. Only one owner agent can use the folder at a time.
        new: Set this to true for the first start, when `folder` has no records yet. If `new` is false, a folder without
            records is an error. Existing records are never reset.
        fuel: The approximate maximum number of instructions that a program may execute.
        memory: The maximum memory that a program may use, in bytes.

    Raises:
        BadInput: The table cannot be read, or does not fit the terms.
        ConfigurationError: The folder has no records and `new` is false, or a required package extra is not installed.
    """

    description: ClassVar[str] = "Answers questions about a private table."
    named_after_node: ClassVar[bool] = True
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
        self._terms = terms
        # A restart must not read the table again, because its errors quote cells and would reach the realm's history.
        self._folder = kept(self, "folder", lambda: OwnerFolder(folder, new=new))
        self._table = kept(self, "table", lambda: read_table(table, terms))
        opendp()
        self._fingerprint = _fingerprint(terms)
        self._spent = 0
        self._answers: dict[tuple[str, int, str], list[int]] = {}
        self._programs: ApprovedPrograms | None = None
        if terms.approvers:
            from . import _approved_programs

            self._programs = _approved_programs.ApprovedPrograms(
                terms.approvers, self._table.clean, self._folder, fuel, memory
            )

    @lifespan
    async def use_folder(self, ctx: Context) -> AsyncIterator[None]:
        """Lock the folder, and load the spent budget and the stored answers."""
        with self._folder.opened() as all_records:
            records = [record for record in all_records if record["kind"] == "statistic"]
            self._spent = sum(record["millionths"] for record in records)
            self._answers = {(each["question"], each["millionths"], each["terms"]): each["answer"] for each in records}
            for warning in self._table.warnings:
                ctx.log.warning(warning)
            if self._terms.askers:
                warn_of_unverified_askers(ctx)
            yield

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return the columns with their bounds and categories, and the budget that is left."""
        terms = self._terms
        return DataOffer(
            kind="table",
            columns=write_columns(terms.columns.values()),
            budget=terms.budget,
            left=self._left(),
            edition=terms.edition,
            programs=self._programs is not None,
        )

    @rpc(AskStatistic, NoisyNumbers)
    async def statistic(self, request: AskStatistic, ctx: Context) -> NoisyNumbers:
        """Answer a question with noise, and charge its epsilon to the budget."""
        columns = self._terms.columns
        check_asker(self._terms.askers, ctx.sender, ctx.me)
        for name, column in read_columns(request.columns).items():
            if name not in columns or columns[name].domain != column.domain:
                raise Refused(f"the terms of {ctx.me} for {column.name!r} have changed. Ask again")
        if not request.millionths:
            raise Refused("epsilon is 0. Use at least one millionth")
        try:
            query = TableQuery(
                WrittenQuestion(request.kind, request.column, request.step, tuple(request.where)), columns
            )
        except ConfigurationError as error:
            raise Refused(str(error)) from None
        numbers = await ctx.work(self._answer, query, request.millionths, ctx.sender, ctx.me, ctx.clock())
        return NoisyNumbers(numbers=numbers)

    @rpc(RunAtData, ProgramOutput, concurrency=AT_ONCE)
    async def run_program(self, request: RunAtData, ctx: Context) -> ProgramOutput:
        """Run a WASI module on the table. A person must approve the program, and then its result."""
        check_asker(self._terms.askers, ctx.sender, ctx.me)
        if self._programs is None:
            raise Refused(f"{ctx.me} runs no programs, because its terms name no approvers. Ask for a statistic")
        return await self._programs.run(request.program, ctx)

    @rpc(WaitingRequest, WaitingReply, unsigned="allow")  # `agentbus approve` sends plain protobuf.
    async def waiting_approvals(self, request: WaitingRequest, ctx: Context) -> WaitingReply:
        """List the programs and results that wait for approval."""
        if self._programs is None:
            return WaitingReply(realm=ctx.realm, node=ctx.node)
        return self._programs.waiting(request.id, ctx)

    @rpc(AnswerRequest, AnswerReply, unsigned="allow")  # The answer has its own signature.
    async def take_approval(self, request: AnswerRequest, ctx: Context) -> AnswerReply:
        """Process an approver's signed answer."""
        return AnswerReply(node=ctx.node) if self._programs is None else self._programs.take_answer(request, ctx)

    def _left(self) -> int:
        return max(0, self._terms.budget - self._spent)

    def _answer(self, query: TableQuery, millionths: int, asker: str, owner: str, now_s: float) -> list[int]:
        """Check, compute, record and charge in one thread, so that a cancellation cannot separate these steps."""
        key = (str(query), millionths, self._fingerprint)
        with self._folder.lock:
            if key not in self._answers:
                if millionths > self._left():
                    raise BudgetExceeded(
                        f"the question needs an epsilon of {epsilon_text(millionths)}, but {owner} has "
                        f"{epsilon_text(self._left())} left. Use a smaller epsilon, or repeat an earlier question"
                    )
                answer = with_noise(query.measure(self._table.cells, self._table.rows), query.sizes, millionths)
                self._folder.append(
                    "statistic", asker, now_s, question=key[0], millionths=millionths, terms=key[2], answer=answer
                )
                self._spent += millionths
                self._answers[key] = answer
            return self._answers[key]


def _fingerprint(terms: Terms) -> str:
    """Hash the terms that decide an answer. A larger budget or another asker does not make a retry cost again."""
    domains = sorted((name, column.domain) for name, column in terms.columns.items())
    return hashlib.sha256(
        json.dumps([terms.edition, folded(terms.person), terms.decimal, domains]).encode()
    ).hexdigest()
