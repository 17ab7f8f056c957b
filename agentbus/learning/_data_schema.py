"""Describe what a model's inputs and outputs mean, so that unlike models are not averaged. No I/O.

Two sites whose columns are in different orders have weights of equal shapes. A schema therefore holds a short string
for each aspect of the data that a site knows. Only aspects that both sides know are compared, because plain arrays
have no schema, and a saved run may have none.

Columns are compared instead of sorted, since the user applies the final weights to data in the original order.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from math import ceil
from typing import cast

type DataSchema = Mapping[str, str]

ASPECTS = ("columns", "positions", "classes", "targets")
LONGEST = 200
"""The most characters for one aspect. A longer list is shortened, and ends with its length and hashes."""
_BLOCKS = 32
"""A shortened list has a checksum for each of this many blocks of names, which locates a difference."""
_SUMMARY = re.compile(r"\.\.\. \(([0-9]{1,9}) names, hash [0-9a-f]+ ((?:[0-9a-f]{2})+)\)$")


def make_schema(**aspects: Iterable[object]) -> DataSchema:
    """Describe the ordered names of each aspect. An aspect without names is unknown."""
    listed = {aspect: [_label(each) for each in names] for aspect, names in aspects.items()}
    return {aspect: _describe(names) for aspect, names in listed.items() if names}


def schema_of(owner: object) -> DataSchema:
    """Return the schema that an adapter has attached to a learner or to weights, which may be empty."""
    return getattr(owner, "__data_schema__", {})


def schema_difference(own: DataSchema, expected: DataSchema) -> str:
    """Return a phrase such as "the columns A instead of B", or an empty string if the schemas are compatible."""
    for aspect in ASPECTS:
        if aspect in own and aspect in expected and own[aspect] != expected[aspect]:
            return _difference(aspect, own[aspect], expected[aspect])
    return ""


def refusal_text(difference: str) -> str:
    """Explain why a learner with this `schema_difference` is left out."""
    return f"The learner has {difference}. Use the same names in the same order at all sites."


def complete_schema(known: DataSchema, votes: Sequence[DataSchema]) -> DataSchema:
    """Fill each unknown aspect with the most common value among the compatible votes. The first vote wins a tie."""
    schema = dict(known)
    for aspect in ASPECTS:
        values = Counter(vote[aspect] for vote in votes if aspect in vote and not schema_difference(vote, schema))
        if values:
            schema.setdefault(aspect, values.most_common(1)[0][0][:LONGEST])
    return schema


def _label(value: object) -> str:
    """Spell 1, 1.0 and True alike, because the type of a label often depends on how a file was read."""
    if isinstance(value, tuple):  # a column of a MultiIndex
        return f"({', '.join(map(_label, cast('tuple[object, ...]', value)))})"
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        return str(int(value))
    return str(value)


def _describe(names: Sequence[str]) -> str:
    text = repr(names)
    if len(text) <= LONGEST:
        return text
    size = ceil(len(names) / _BLOCKS)
    checksums = "".join(_hash(names[start : start + size])[:2] for start in range(0, len(names), size))
    ending = f"... ({len(names)} names, hash {_hash(names)[:16]} {checksums})"
    return text[: LONGEST - len(ending)] + ending


def _hash(names: Sequence[str]) -> str:
    return sha256(repr(names).encode()).hexdigest()


def _difference(aspect: str, own: str, expected: str) -> str:
    """Show both lists, or the place of a difference if both are shortened."""
    if (ours := _SUMMARY.search(own)) and (theirs := _SUMMARY.search(expected)):
        if ours[1] != theirs[1]:
            return f"{ours[1]} {aspect} instead of {theirs[1]}"
        size = ceil(int(ours[1]) / _BLOCKS)
        for block, (one, other) in enumerate(zip(bytes.fromhex(ours[2]), bytes.fromhex(theirs[2]), strict=False)):
            if one != other:
                return f"different names in {aspect}[{block * size}:{(block + 1) * size}]"
    return f"the {aspect} {own} instead of {expected}"
