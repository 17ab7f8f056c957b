"""An owner's terms: the columns that may be asked about, their bounds and categories, and the privacy budget.

Numbers are exact decimals. A numeric cell is stored as a whole number of its column's steps, because the noise is
drawn over integers.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from math import floor
from pathlib import Path
from typing import Any, Self, cast

from .._support._subjects import check_name
from .._support._validation import listed, real, shown, whole
from ..errors import ConfigurationError, Refused, meant
from ..tables import cleaned
from ._csv_file import FORMAT_SETTINGS, CsvFormat, folded

MILLION = 10**6
MAX_STEPS = 10**12
"""The most steps between 0 and a bound. Sums and their noise must fit into 64 bits."""
MAX_BINS = 10_000
MAX_ROWS_PER_PERSON = 100_000
_SETTINGS = (
    *("person", "epsilon", "columns", "askers", "approvers", "decimal", "edition", "rows_per_person"),
    "row_is_person",
    *FORMAT_SETTINGS,
)


def millionths(epsilon: object) -> int:
    """Convert an epsilon to whole millionths, rounding down. Raises `ConfigurationError`."""
    value = None if isinstance(epsilon, bool) else real(epsilon)
    if value is None or not 1 / MILLION <= value <= MILLION:
        raise ConfigurationError(
            f"epsilon={shown(epsilon)} is invalid. Use a number from 0.000001 to 1000000, such as 0.1"
        )
    return floor(round(value * MILLION, 3))  # 0.3 - 0.1 is slightly below 0.2 as a float


def plain_number(number: Decimal) -> str:
    """Format a number without an exponent and without trailing zeros."""
    return f"{number.normalize() + 0:f}"


def epsilon_text(amount: int) -> str:
    """Format millionths as an epsilon."""
    return plain_number(Decimal(amount) / MILLION)


def exact(name: str, given: object) -> Decimal:
    """Convert a number to the decimal that its author wrote. Raises `ConfigurationError`."""
    value = None if isinstance(given, bool) else real(given)
    if value is None or not (value == 0 or 1e-15 <= abs(value) <= 1e18):
        raise ConfigurationError(f"{name}={shown(given)} is invalid. Use a number such as 10 or 0.5")
    return Decimal(str(value))


def asker_names(given: object) -> tuple[str, ...]:
    """Check a list of askers. Raises `ConfigurationError`."""
    return tuple(check_name(name, "asker") for name in _strings("askers", given))


def check_asker(askers: tuple[str, ...], sender: str, owner: str) -> None:
    """Raise `Refused` unless the sender may ask."""
    if sender not in askers:
        raise Refused(f"{sender!r} is not among the askers of {owner}. Use a name that this owner has allowed")


@dataclass(frozen=True, slots=True)
class NumericColumn:
    """A column of numbers. `low` and `high` are the bounds, counted in steps."""

    name: str
    low: int
    high: int
    step: Decimal
    rounds: bool = True
    """Whether the terms name the step. If they do not, a cell with decimals is a mistake."""

    def steps(self, number: Decimal) -> Fraction:
        """Convert a number to steps, without rounding."""
        return Fraction(number) / Fraction(self.step)

    def text(self, steps: int) -> str:
        """Format a number of steps in the column's own unit."""
        return plain_number(steps * self.step)

    def __str__(self) -> str:
        step = "" if self.step == 1 else f" in steps of {self.text(1)}"
        return f"{self.text(self.low)} to {self.text(self.high)}{step}"

    @property
    def domain(self) -> tuple[str, ...]:
        """What must be equal at all owners whose answers are added up."""
        return "numbers", self.text(self.low), self.text(self.high), self.text(1)


@dataclass(frozen=True, slots=True)
class CategoryColumn:
    """A column of categories, which are spelled and ordered as in the terms."""

    name: str
    categories: tuple[str, ...]

    @property
    def keys(self) -> list[str]:
        """The folded categories in sorted order. A cell is stored as an index into this list."""
        return sorted(map(folded, self.categories))

    def __str__(self) -> str:
        return ", ".join(self.categories)

    @property
    def domain(self) -> tuple[str, ...]:
        """What must be equal at all owners whose answers are added up."""
        return "categories", *self.keys


Column = NumericColumn | CategoryColumn


class Terms:
    r"""The conditions under which a `TableOwner` answers. See docs/guides/private-data.md.

    Adding or removing one person changes the probability of any series of answers by a factor of at most exp(epsilon).

    The separator is detected from the header, and letter case is ignored. Each number is rounded to its column's
    `step`, with halves rounded up. Without a `step`, a number with a fractional part is refused. A number outside the
    bounds counts as the nearest bound, with a warning. Many such warnings suggest that the column has another unit. A
    cell that is missing or in no category is left out of statistics on its column, and never matches a comparison. A
    category that is a whole number may be written with decimals or thousands separators.

    Args:
        person: The column that identifies a person. Ids are compared as text, except that `17.0` equals `17`. A table
            is refused if ids differ only in formatting, such as `001` and `1`. The id `1.000` equals `1` only
            if `decimal` is ``"."``, and `1,000` only if it is ``","``. Give a column without a name by its position,
            such as ``"1"`` for the first column that R and pandas write. That column often has only row numbers, which
            do not protect a person with several rows. This argument is required without `row_is_person`.
        row_is_person: Declares that each row is a different person, for a table without ids. The owner cannot check
            this, and a person with two rows is protected only by twice the epsilon. Empty rows are skipped.
        epsilon: The privacy budget, which all askers share and which is never renewed.
        columns: Maps each column that questions may use to a list of categories, or to bounds such as
            ``{"from": 0, "to": 100}``. For decimals, add a resolution such as ``"step": 0.1``. In TOML, quote names
            with a dot or a space.
        askers: The agents or nodes that may ask. This argument is required, because each of them can spend the budget.
        approvers: The public keys of the people who approve programs and their outputs. By default, programs are
            refused. The owner handles these approvals itself, and needs no `Approvals` agent.
        decimal: The decimal mark, ``"."`` or ``","``. By default, `1,5` and `1.5` are accepted, but the ambiguous
            `1,234` is refused.
        edition: Increase this number to give earlier questions fresh answers, which are charged again.
        rows_per_person: The most rows that one person may have, or else the table is refused. It multiplies the noise,
            so that epsilon protects the whole person. Questions are still about rows. The number is public, so do not
            take it from your rows. Owners that are asked together must agree on it.
        encoding: The file's encoding, such as ``"cp1250"`` or ``"utf-16"``. The default is UTF-8. A file that is
            not valid in its encoding is refused.
        header: The header's first line, counted from 1. The default is the first of the first 50 lines that names all
            required columns. If there is a second such line, you must set `header`.
        missing: The cells that stand for a missing value, such as ``["-99", "unknown"]``. Unless they are categories,
            the empty cell, `NULL`, `NA`, `N/A`, `#N/A`, `NaN`, `None`, `nil`, `\N`, `<NA>`, `(null)`, `[null]`,
            `<null>`, `-` and `--` count too. If such a word is a real id in the column `person`, pass an empty list, or
            a list that includes ``""``. Only the listed words then count as missing in that column. A listed number
            applies to all of `columns`, but not to `person`. If `99` is missing in one column and real in another,
            clear those cells instead of listing it.
        one_row_per_line: Refuse line breaks in cells below the header, so that no row can change how others are read.
            With False, a stray quotation mark can hide many rows, and the privacy guarantee does not hold for
            arbitrary cells. Prefer to remove the line breaks or their column.

    Raises:
        ConfigurationError: A setting is invalid.
    """

    def __init__(
        self,
        *,
        person: str | None = None,
        row_is_person: bool = False,
        epsilon: float,
        columns: Mapping[str, Any],
        askers: Iterable[str] | None = None,
        approvers: Iterable[str] | None = None,
        decimal: str = "",
        edition: int = 1,
        rows_per_person: int = 1,
        encoding: str | None = None,
        header: int | None = None,
        missing: Iterable[str] | None = None,
        one_row_per_line: bool = True,
    ) -> None:
        self.person, self.row_is_person = _person_column(person, row_is_person), row_is_person
        if decimal not in ("", ".", ","):
            raise ConfigurationError(f'decimal={shown(decimal)} is invalid. Use "." or ","')
        number = whole(edition)
        if number is None or not 0 <= number < 1 << 63:
            raise ConfigurationError(f"edition={shown(edition)} is invalid. Use a whole number such as 2")
        self.decimal, self.edition = decimal, number
        rows = None if isinstance(rows_per_person, bool) else whole(rows_per_person)
        if rows is None or not 0 < rows <= MAX_ROWS_PER_PERSON:
            raise ConfigurationError(
                f"rows_per_person={shown(rows_per_person)} is invalid. Use a whole number from 1 to "
                f"{MAX_ROWS_PER_PERSON:,}"
            )
        if row_is_person and rows > 1:
            raise ConfigurationError(
                f"row_is_person contradicts rows_per_person = {rows}. Name the column with the ids as `person` instead"
            )
        self.rows_per_person = rows
        self.csv_format = CsvFormat.of(encoding, header, missing, one_row_per_line)
        self.budget = millionths(epsilon)
        self.epsilon = self.budget / MILLION
        self.columns = _columns(columns)
        if row_is_person and not self.columns and header is None:
            raise ConfigurationError("the terms name no column by which to find the header. Add one, or set `header`")
        if askers is None:
            raise ConfigurationError(
                "the terms name no askers, so anybody could spend the privacy budget. Add a line such as "
                'askers = ["institute"]'
            )
        self.askers = asker_names(askers)
        self.approvers = _strings("approvers", approvers) if approvers else ()

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> Self:
        """Read the terms from a TOML file. Raises `ConfigurationError`."""
        try:
            settings = tomllib.loads(Path(path).read_text("utf-8-sig"))
            _check_keys(settings, _SETTINGS, ("epsilon", "columns"), "the terms")
            return cls(**settings)
        except OSError as error:
            raise ConfigurationError(f"cannot read the terms in {path}: {error.strerror}") from None
        except UnicodeDecodeError:
            raise ConfigurationError(f"{path} is not valid text in UTF-8. Save it as UTF-8") from None
        except tomllib.TOMLDecodeError as error:
            raise ConfigurationError(f"{path} is not valid TOML: {error}") from None
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error}") from None


def _person_column(person: object, row_is_person: object) -> str:
    """Return the column that identifies a person, or an empty string if each row is a person."""
    if not isinstance(row_is_person, bool):
        raise ConfigurationError(f"row_is_person={shown(row_is_person)} is invalid. Use true or false")
    if row_is_person:
        if person is not None:
            raise ConfigurationError("both `person` and `row_is_person` are set. Keep `person` if the table has ids")
        return ""
    if not isinstance(person, str) or not folded(person):
        problem = "'person' is missing from the terms" if person is None else f"person={shown(person)} is invalid"
        raise ConfigurationError(
            f'{problem}. Name a column, as in person = "id", or write person = "1" for a first column without a name. '
            "If each row is a different person, you can set row_is_person = true instead, above the line [columns]"
        )
    return cleaned(person)


def _strings(name: str, given: object) -> tuple[str, ...]:
    found = [given] if isinstance(given, str) else listed(given)
    if not found or not all(isinstance(each, str) for each in found):
        raise ConfigurationError(f"{name}={shown(given)} is invalid. Use a list of one or more strings")
    return tuple(map(str, found))


def _check_keys(given: Mapping[str, Any], known: tuple[str, ...], required: tuple[str, ...], where: str) -> None:
    for key in given:
        if key not in known:
            hint = meant(str(key), known) or f". The settings are {', '.join(known)}"
            raise ConfigurationError(f"{key!r} is not a setting of {where}{hint}")
    for key in required:
        if key not in given:
            raise ConfigurationError(f"{key!r} is missing from {where}. Give {', '.join(required)}")


def _columns(given: object) -> dict[str, Column]:
    if not isinstance(given, Mapping):
        raise ConfigurationError(f"columns={shown(given)} is invalid. Map each name to its bounds or categories")
    columns: dict[str, Column] = {}
    for written, domain in cast("Mapping[object, Any]", given).items():
        name = cleaned(str(written))
        if name in _SETTINGS and name not in ("person", "columns") and not _is_domain(name, domain):
            raise ConfigurationError(f"{name} is read as a column. Move it above the line [columns]")
        if not name or folded(name) in columns:
            raise ConfigurationError(f"the column name {name!r} is empty or repeated. Name each column once")
        columns[folded(name)] = column_of(name, domain)
    return columns


def _is_domain(name: str, domain: object) -> bool:
    """Tell a column with the name of a setting from a setting that was written below ``[columns]`` by mistake."""
    return isinstance(domain, Mapping) or (isinstance(domain, list) and name not in ("askers", "approvers"))


def column_of(name: str, domain: object) -> Column:
    """Make a column from its bounds or its categories. Raises `ConfigurationError`."""
    if isinstance(domain, Mapping):
        return _numeric(name, cast("Mapping[str, Any]", domain))
    given = None if isinstance(domain, str) else listed(domain)
    if not given or not all(isinstance(each, str | int) for each in given):
        raise ConfigurationError(f'column {name!r} is invalid. Write {{ from = 0, to = 100 }}, or ["a", "b"]')
    column = CategoryColumn(name, tuple(cleaned(str(each)) for each in given))
    if len(set(column.keys) - {""}) < len(given) or len(given) > MAX_BINS:
        raise ConfigurationError(
            f"column {name!r} has empty, repeated or too many categories. List at most {MAX_BINS:,}, and each only "
            "once. Letter case does not count"
        )
    return column


def _dotted_name(name: str, domain: object) -> str:
    """Return the name that was written, if TOML has split it at its dots."""
    if isinstance(domain, Mapping):
        for key, inner in cast("Mapping[str, object]", domain).items():
            if key not in ("from", "to", "step") and isinstance(inner, Mapping | list):
                return _dotted_name(f"{name}.{key}", cast("object", inner))
    return name


def _numeric(name: str, bounds: Mapping[str, Any]) -> NumericColumn:
    if (dotted := _dotted_name(name, bounds)) != name:
        raise ConfigurationError(
            f'TOML reads the dots of the column name {dotted} as nested tables. Put it in quotes: "{dotted}" = ...'
        )
    _check_keys(bounds, ("from", "to", "step"), ("from", "to"), f"column {name!r}")
    start, end, step = (exact(f"{name}.{key}", bounds.get(key, 1)) for key in ("from", "to", "step"))
    if step <= 0 or start >= end:
        raise ConfigurationError(f"column {name!r} is invalid. `from` must be below `to`, and `step` above 0")
    low, high = (Fraction(bound) / Fraction(step) for bound in (start, end))
    if low.denominator > 1 or high.denominator > 1:
        raise ConfigurationError(f"the bounds of column {name!r} are not multiples of {step}. Name a `step` that fits")
    if max(-low, high) > MAX_STEPS:
        raise ConfigurationError(f"a bound of column {name!r} is more than {MAX_STEPS:,} steps. Use a larger `step`")
    return NumericColumn(name, int(low), int(high), step, "step" in bounds)
