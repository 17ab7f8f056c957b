"""Turns the parameters of a Beacon v2 request into a question for the owners. This module does no I/O.

A parameter that would change the question is refused, never ignored, so that no client mistakes the answer.

Reference: Beacon v2.1.1, "Genomic Variant Queries" and the schema ``genomicVariations/requestParameters``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import cast

from .._support._validation import shown
from ..errors import Refused
from ._assemblies import assemblies_of
from ._codec import AskAllele, AskRange
from ._range_index import UNBOUNDED, VARIANT_TYPES
from ._vcf import BASES

VariantQuestion = AskAllele | AskRange
IGNORED = {"skip", "limit", "pagination", "includeResultsetResponses", "requestedSchema", "apiVersion", "testMode"}
"""Parameters that cannot change a boolean answer."""
ALLELE = ("assemblyId", "referenceName", "start", "referenceBases", "alternateBases")
_RANGE = ("assemblyId", "referenceName", "start", "end")
_RANGE_FILTERS = ("referenceBases", "alternateBases", "variantType", "variantMinLength", "variantMaxLength")
_NAME = re.compile(r"[!-~]{1,200}")
_NUMBER = re.compile(r"[0-9]{1,18}")
_FORMS = {
    "assemblyId": (_NAME, "a name such as GRCh37"),
    "referenceName": (_NAME, "a chromosome such as 2 or chr2"),
    "referenceBases": (BASES, "the letters A, C, G, T and N"),
    "alternateBases": (BASES, "one allele of the letters A, C, G, T and N"),
    "variantType": (
        re.compile("|".join(VARIANT_TYPES), re.IGNORECASE | re.ASCII),
        f"one of {', '.join(VARIANT_TYPES)}",
    ),
    "variantMinLength": (_NUMBER, "a number of bases"),
    "variantMaxLength": (re.compile(r"[1-9][0-9]{0,17}"), "a number of bases above 0"),
}


def parse_question(parameters: Mapping[str, object]) -> VariantQuestion:
    """Return a range or bracket query if there is an ``end``, and otherwise a sequence query. Raises `Refused`."""
    given = {name: each for name, each in parameters.items() if each not in (None, "", [], {}) and name not in IGNORED}
    question = _range_query(given) if "end" in given else _sequence_query(given)
    question.assembly, question.chromosome = _text(given, "assemblyId"), _text(given, "referenceName")
    question.reference, question.alternate = _text(given, "referenceBases"), _text(given, "alternateBases")
    return question


def _sequence_query(given: Mapping[str, object]) -> AskAllele:
    _check_names(given, ALLELE, ())
    start, *more = _positions(given, "start")
    if more:
        raise Refused("start has two positions, but end is missing. Give one start, or two ends for a bracket query")
    return AskAllele(start=start)


def _range_query(given: Mapping[str, object]) -> AskRange:
    _check_names(given, _RANGE, _RANGE_FILTERS)
    starts, ends = _positions(given, "start"), _positions(given, "end")
    if len(starts) != len(ends):
        raise Refused(
            "start and end have different numbers of positions. Give one each for a range query, or two each for a "
            "bracket query"
        )
    if len(starts) == 1:
        if starts[0] >= ends[0]:
            raise Refused("the range is empty, because it excludes its end. Give an end that is above start")
        # An allele overlaps the range if it starts before the range's end, and ends after the range's start.
        starts, ends = [0, ends[0]], [starts[0] + 1, UNBOUNDED]
    elif starts[0] >= starts[1] or ends[0] >= ends[1]:
        raise Refused(
            "the bracket of start or end is empty, because it excludes its second position. Give a second position "
            "that is above the first"
        )
    elif starts[0] + 1 >= ends[1]:
        raise Refused("no variant fits, because no end is above a start. Correct the brackets of start and end")
    shortest, longest = (int(_text(given, name) or 0) for name in ("variantMinLength", "variantMaxLength"))
    if 0 < longest < shortest:
        raise Refused("variantMinLength is above variantMaxLength. Correct one of them")
    return AskRange(
        start_from=starts[0],
        start_below=starts[1],
        end_from=ends[0],
        end_below=ends[1],
        variant_type=_text(given, "variantType").upper(),
        min_length=shortest,
        max_length=longest,
    )


def _check_names(given: Mapping[str, object], required: Sequence[str], optional: Sequence[str]) -> None:
    remedy = f"Ask for one allele, with {', '.join(ALLELE)}, or for a range such as a gene, with {', '.join(_RANGE)}"
    if others := given.keys() - {*required, *optional}:
        where = " without end" if min(others) in _RANGE_FILTERS else ""
        raise Refused(f"the parameter {shown(min(others))} is not supported{where}. {remedy}")
    implied = bool(assemblies_of(str(given.get("referenceName"))))  # A RefSeq accession belongs to an assembly.
    if missing := [name for name in required if name not in given and not (name == "assemblyId" and implied)]:
        raise Refused(f"the question lacks {', '.join(missing)}. {remedy}")


def _text(given: Mapping[str, object], name: str) -> str:
    """Return a checked parameter, or an empty string if it is not given."""
    pattern, wanted = _FORMS[name]
    if name in given and not _fits(given[name], pattern):
        raise Refused(f"{name}={shown(given[name])} is not supported. Give {wanted}")
    return str(given.get(name, ""))


def _positions(given: Mapping[str, object], name: str) -> list[int]:
    value = given[name]
    if isinstance(value, str):  # A URL separates the items of a list with commas.
        value = [part.strip() for part in value.split(",")]
    parts = cast("list[object]", value) if isinstance(value, list) else [value]
    if len(parts) > 2 or not all(_fits(part, _NUMBER) for part in parts):
        raise Refused(f"{name}={shown(given[name])} is not supported. Give one or two positions, counted from 0")
    return [int(str(part)) for part in parts]


def _fits(value: object, pattern: re.Pattern[str]) -> bool:
    return type(value) in (str, int) and bool(pattern.fullmatch(str(value)))
