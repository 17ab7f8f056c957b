"""`ask`, which compares the owners' terms, sends a question to each owner, and adds up their noisy answers."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import ceil, hypot

from .._lowlevel import Speaker, logger_of
from .._support._subjects import check_name
from .._support._validation import count, listed, shown, text
from ..errors import (
    AgentBusError,
    AllFailed,
    BudgetExceeded,
    ConfigurationError,
    NoResponders,
    Refused,
    SchemaMismatch,
    TooFewReplies,
)
from ._codec import AskStatistic, DataOffer, DescribeData, NoisyNumbers, read_columns, write_columns
from ._noise import margin_factor, scales
from ._questions import Count, Histogram, Mean, Sum, TableQuery, WrittenQuestion, written
from ._terms import Column, NumericColumn, epsilon_text, millionths

LISTEN_S = 0.25
"""The least time for which an asker listens for a second owner of a name."""
MAX_LISTEN_S = 3.0


@dataclass(frozen=True, slots=True)
class Statistic:
    """The combined answer of several owners.

    Attributes:
        values: The noisy results, by bin label for a histogram, and otherwise under ``count``, ``sum`` or ``mean``.
            Counts can be negative.
        margin: The 95% margin of error of each value. For a mean, it is an estimate.
        owners: The owners whose answers are included.
        failures: The error of each other owner. It is empty unless you have passed `enough`.
        read_at: When each owner read the table behind its answer, which may be a stored one. An owner that does not
            report this time is not listed.
    """

    values: dict[str, float]
    margin: float
    owners: list[str]
    failures: dict[str, AgentBusError]
    read_at: dict[str, datetime] = field(default_factory=dict[str, datetime])

    @property
    def value(self) -> float:
        """The value of a count, a sum or a mean."""
        if len(self.values) != 1:
            raise ConfigurationError("a histogram has several values. Use `values`")
        return next(iter(self.values.values()))


async def ask(
    node: Speaker,
    question: Count | Sum | Mean | Histogram,
    *,
    epsilon: float,
    to: str | Sequence[str],
    enough: int | None = None,
    timeout_s: float = 60.0,
) -> Statistic:
    """Ask the `TableOwner` agents in `to` for a `Statistic` with differential privacy.

    A retry is safe, because the same question and epsilon get the stored answers for free.

    Each owner adds its own Laplace noise, which OpenDP draws over the integers, so owners need not trust one another.
    The combined noise grows with the square root of the number of owners. An error names any owner whose bounds, steps
    or categories differ. A call takes at least 0.25 s. If an owner is cut off from the network, questions to it can
    time out until the broker drops its connection, so ask again.

    Args:
        epsilon: The privacy budget to spend at each owner, rounded down to millionths.
        enough: Accept a partial result if at least this many owners answer. By default, all owners must answer.
        timeout_s: The timeout for an owner's terms, and again for its answer.

    Raises:
        ConfigurationError: The question does not fit the owners' `Terms`, the terms differ between owners, or two
            processes use one owner's name. No privacy budget was spent.
        BudgetExceeded: Too few owners have enough budget. The message says how much is left.
        TooFewReplies: Some owners have not answered. The error names them, and has their errors in `failures`.
        AllFailed: None of several owners has answered. A single owner's error is raised directly.
    """
    # Listen for at least 0.25 s, to detect two processes with one name, which a broker without storage cannot prevent.
    asked, cost = written(question), millionths(epsilon)
    owners = _Owners(to, enough)
    began_s = asyncio.get_running_loop().time()
    query, columns, left = await _agreed_query(node, asked, owners, timeout_s)
    await check_unique(node, list(left), began_s)
    request = AskStatistic(
        **asked._asdict(), millionths=cost, columns=write_columns(columns), rows_per_person=query.rows_per_person
    )

    async def answer_of(owner: str) -> NoisyNumbers:
        reply = await node.request(request, NoisyNumbers, to=owner, timeout_s=timeout_s)
        if len(reply.numbers) != sum(length for length, _ in query.sizes) or reply.read_at_s >= 1 << 36:
            raise SchemaMismatch(f"the answer of {owner} does not fit the question")
        return reply

    # An owner with too little budget either has a stored answer or refuses, so asking it first spends nothing.
    found = await owners.call_each([owner for owner in left if left[owner] < cost], answer_of)
    found |= await owners.call_each([owner for owner in left if left[owner] >= cost], answer_of)
    answers = {owner: found[owner] for owner in left if owner in found}
    values, margin = combined(query, cost, [each.numbers for each in answers.values()])
    read_at = {owner: datetime.fromtimestamp(each.read_at_s, UTC) for owner, each in answers.items() if each.read_at_s}
    return Statistic(values, margin, list(answers), owners.failures, read_at)


async def margin_of(
    node: Speaker,
    question: Count | Sum | Mean | Histogram,
    *,
    epsilon: float,
    to: str | Sequence[str],
    rows: int | None = None,
    timeout_s: float = 60.0,
) -> float:
    """Return the `Statistic.margin` that `ask` would have with the same arguments, without spending any budget.

    A warning is logged for each owner that has less than `epsilon` left.

    Args:
        node: As for `ask`.
        question: As for `ask`.
        epsilon: As for `ask`.
        to: As for `ask`. The margin is for an answer that includes all these owners.
        rows: Your estimate of how many rows match the question at all owners together. Only a `Mean` needs it. The
            result is then the largest margin for that many rows, which applies if the mean is at a bound.
        timeout_s: How long to wait for each owner's terms.

    Raises:
        ConfigurationError: As for `ask`, or `rows` is missing for a mean.
        AgentBusError: An owner has not sent its terms. The errors are those of `ask`.
    """
    margin, warnings = await dry_run(node, question, epsilon, to, rows, timeout_s)
    for warning in warnings:
        logger_of(node).warning(warning)
    return margin


async def dry_run(
    node: Speaker, question: object, epsilon: float, to: object, rows: int | None, timeout_s: float
) -> tuple[float, list[str]]:
    """Return the result of `margin_of`, and its warnings."""
    asked, cost = written(question), millionths(epsilon)
    if asked.kind == Mean.kind and (rows is None or count("rows", rows) < 1):
        raise ConfigurationError(
            "the margin of a mean depends on the number of rows, which is private. Give an estimate, such as "
            "--rows 5000 (rows=5000)"
        )
    query, _, left = await _agreed_query(node, asked, _Owners(to, None), timeout_s)
    warnings = [  # Too little budget is not an error, because the owner may have a stored answer.
        f"{owner} has an epsilon of {epsilon_text(amount)} left, and will refuse this question unless it has a "
        "stored answer. Use a smaller epsilon"
        for owner, amount in left.items()
        if amount < cost
    ]
    answers = [[0] * sum(length for length, _ in query.sizes) for _ in left]
    if query.kind == Mean.kind and rows and isinstance(query.column, NumericColumn):
        answers[0] = [rows * (query.column.high - query.column.low), rows]
    return combined(query, cost, answers)[1], warnings


async def _agreed_query(
    node: Speaker, asked: WrittenQuestion, owners: _Owners, timeout_s: float
) -> tuple[TableQuery, list[Column], dict[str, int]]:
    """Compare the owners' terms. Return the query, its columns, and the budget left at each owner that replied."""
    bounds: dict[str, int] = {}
    left: dict[str, int] = {}

    async def terms_of(owner: str) -> dict[str, Column]:
        offer = await node.request(DescribeData(), DataOffer, to=owner, timeout_s=timeout_s)
        if offer.kind != "table":
            raise Refused(f"{owner} has a {offer.kind}, not a table. agentbus data ls shows the owners")
        bounds[owner], left[owner] = offer.rows_per_person or 1, offer.left
        return read_columns(offer.columns)

    terms = await owners.call_each(owners.names, terms_of)
    for name in asked.column_names():
        _compare(name, terms)
    if len({bounds[owner] for owner in terms}) > 1:
        found = ", ".join(f"{owner} has {bounds[owner]}" for owner in terms)
        raise ConfigurationError(
            f"the terms for rows_per_person differ: {found}. Nothing was spent. Ask these owners separately, or agree "
            "on the same terms"
        )
    first, columns = next(iter(terms.items()))
    query = TableQuery(asked, columns, bounds[first])
    return query, [columns[name] for name in asked.column_names()], {owner: left[owner] for owner in terms}


async def check_unique(node: Speaker, owners: Sequence[str], began_s: float) -> None:
    """Raise `ConfigurationError` if two processes describe themselves under the name of one of these owners.

    The owners' lease does not cover a broker without storage. A request by name reaches only one process, so this
    request goes to all. The number of replies is unknown, so the wait is a multiple of the time that the owners have
    needed for a request by name, which was sent at `began_s`.
    """
    listen_s = min(MAX_LISTEN_S, LISTEN_S + 2 * (asyncio.get_running_loop().time() - began_s))
    with suppress(NoResponders):
        replies = Counter(reply.sender for reply in await node.gather(DescribeData(), DataOffer, timeout_s=listen_s))
        if twice := [owner for owner in owners if replies[owner] > 1]:
            raise ConfigurationError(
                f"several processes use the same name {twice[0]!r}, and each has its own budget. Nothing was spent. "
                "Ask the owner to stop all but one"
            )


def combined(query: TableQuery, cost: int, answers: Sequence[Sequence[int]]) -> tuple[dict[str, float], float]:
    """Add up the owners' noisy numbers, and return the values and their margin."""
    totals = [sum(numbers) for numbers in zip(*answers, strict=True)]
    margins = [scale * margin_factor(len(answers)) for scale in scales(query.sizes, cost)]
    margin = ceil(margins[0] - 0.5)  # the noise is an integer
    column = query.column
    if query.kind == Histogram.kind:
        return {label: totals[index] for label, index in query.bins().items()}, margin
    if not isinstance(column, NumericColumn):
        return {query.kind: totals[0]}, margin
    if query.kind == Sum.kind:
        unit = int if column.step == int(column.step) else float
        return {query.kind: unit(totals[0] * column.step)}, unit(margin * column.step)
    (doubled, people), width = totals, column.high - column.low
    offset = max(-width, min(width, doubled / people)) if people > 0 else 0.0
    spread = width / 2 + abs(offset) / 2  # reaches both bounds
    if people > 2 * margins[1]:  # otherwise the count is mostly noise, and the mean could be anywhere
        spread = min(spread, hypot(margins[0], offset * margins[1]) / (2 * people))
    step = float(column.step)
    return {query.kind: (column.low + column.high + offset) / 2 * step}, spread * step


def _owner_names(to: object) -> list[str]:
    names = [to] if isinstance(to, str) else listed(to)
    if not names:
        raise ConfigurationError(f'to={shown(to)} names no owner. Write to=["north", "south"]')
    return list(dict.fromkeys(check_name(text("to", name), "owner") for name in names))


class _Owners:
    """The owners of one question, and the errors of those that have dropped out."""

    def __init__(self, to: object, enough: int | None) -> None:
        self.names = _owner_names(to)
        self.failures: dict[str, AgentBusError] = {}
        self._enough = len(self.names) if enough is None else count("enough", enough)
        if not 0 < self._enough <= len(self.names):
            raise ConfigurationError(f"enough={enough} is invalid. Use a number of owners from 1 to {len(self.names)}")

    async def call_each[T](self, names: Sequence[str], call: Callable[[str], Awaitable[T]]) -> dict[str, T]:
        """Call these owners at once, and record their errors. Raises if too few owners remain."""
        results: dict[str, T] = {}
        for name, result in zip(names, await asyncio.gather(*map(call, names), return_exceptions=True), strict=True):
            if isinstance(result, AgentBusError) and not isinstance(result, ConfigurationError):
                self.failures[name] = result
            elif isinstance(result, BaseException):
                raise result
            else:
                results[name] = result
        if len(self.names) - len(self.failures) < self._enough:
            raise self._error()
        return results

    def _error(self) -> AgentBusError:
        failures = self.failures
        if len(self.names) == 1:
            return failures[self.names[0]]
        causes = "; ".join(f"{owner}: {error}" for owner, error in failures.items())
        if all(isinstance(error, BudgetExceeded) for error in failures.values()):
            return BudgetExceeded(causes)
        if len(failures) == len(self.names):
            failure = AllFailed(f"no owner has answered. {causes}", failures=failures)
        else:
            failure = TooFewReplies(
                f"the result would lack the data of {', '.join(failures)}. Ask again, which costs no further budget, "
                f"or accept a partial result with enough= (--enough). {causes}",
                failures=failures,
            )
        failure.retryable = any(error.retryable for error in failures.values())
        return failure


def _compare(name: str, terms: Mapping[str, Mapping[str, Column]]) -> None:
    """Raise `ConfigurationError`, which names the owners that describe a column differently from most others."""
    having = {owner: columns[name] for owner, columns in terms.items() if name in columns}
    if not having:
        return
    ((usual, _),) = Counter(column.domain for column in having.values()).most_common(1)
    example = next(owner for owner, column in having.items() if column.domain == usual)
    if others := [owner for owner in terms if owner not in having or having[owner].domain != usual]:
        found = "; ".join(f"{owner} has {having.get(owner, 'no such column')}" for owner in others)
        raise ConfigurationError(
            f"the terms for {name!r} differ: {found}, but {example} has {having[example]}. Nothing was spent. Leave "
            f"out {', '.join(others)}, or agree on the same terms"
        )
