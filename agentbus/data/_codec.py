"""The protobuf messages of private data analysis."""

from __future__ import annotations

from collections.abc import Iterable

from ..errors import ConfigurationError, SchemaMismatch
from ..wire.v1.approvals_pb2 import AnswerReply, AnswerRequest, WaitingReply, WaitingRequest
from ..wire.v1.data_pb2 import (
    AlleleAnswer,
    AskAllele,
    AskOverlap,
    AskRange,
    AskStatistic,
    DataColumn,
    DataOffer,
    DescribeData,
    NoisyNumbers,
    OverlapPoints,
    PollProgram,
    ProgramOutput,
    ProgramStatus,
    ReleaseOutput,
    RunAtData,
)
from ._csv_file import folded
from ._terms import Column, NumericColumn, column_of

__all__ = [
    "AlleleAnswer",
    "AnswerReply",
    "AnswerRequest",
    "AskAllele",
    "AskOverlap",
    "AskRange",
    "AskStatistic",
    "DataOffer",
    "DescribeData",
    "NoisyNumbers",
    "OverlapPoints",
    "PollProgram",
    "ProgramOutput",
    "ProgramStatus",
    "ReleaseOutput",
    "RunAtData",
    "WaitingReply",
    "WaitingRequest",
    "read_columns",
    "write_columns",
]


def write_columns(columns: Iterable[Column]) -> list[DataColumn]:
    return [
        DataColumn(name=each.name, low=each.text(each.low), high=each.text(each.high), step=each.text(1))
        if isinstance(each, NumericColumn)
        else DataColumn(name=each.name, categories=each.categories)
        for each in columns
    ]


def read_columns(columns: Iterable[DataColumn]) -> dict[str, Column]:
    """Return the columns by their folded names. Raises `SchemaMismatch`."""
    try:
        return {folded(each.name): column_of(each.name, list(each.categories) or _bounds(each)) for each in columns}
    except (ConfigurationError, ValueError) as error:
        raise SchemaMismatch(f"the message describes an invalid column: {error}") from None


def _bounds(column: DataColumn) -> dict[str, float]:
    texts = {"from": column.low, "to": column.high, "step": column.step}
    return {key: float(text) if "." in text else int(text) for key, text in texts.items()}
