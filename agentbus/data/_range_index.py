"""Finds the alleles that match a range or bracket query of Beacon v2. This module does no I/O.

Both queries limit where an allele starts and where it ends. A long deletion can start far before a range that it
overlaps, so one sorted list would have to be searched from its start. The alleles are therefore grouped by the
magnitude of their span, and the search in each group goes back only as far as that group's alleles can reach.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from operator import attrgetter

from ._codec import AskRange
from ._vcf import Allele, bases_match

UNBOUNDED = 1 << 63
VARIANT_TYPES = {
    name: types
    for names, types in [
        (("SNP", "SNV"), {"SNP"}),
        (("MNP", "MNV"), {"MNP"}),
        (("INS",), {"INS"}),
        (("DEL", "EFO:0030067", "SO:0001743"), {"DEL"}),
        (("INDEL",), {"INS", "DEL"}),
        (("DUP", "EFO:0030070", "SO:0001742"), {"DUP"}),
        (("CNV",), {"CNV", "DEL", "DUP"}),
        (("INV",), {"INV"}),
        (("BND",), {"BND"}),
    ]
    for name in names
}
"""Maps each `variantType` of a query to the values of `Allele.variant_type` that it matches."""


class RangeIndex:
    """An index of the alleles that have enough carriers."""

    def __init__(self, alleles: Iterable[Allele]) -> None:
        self._groups = defaultdict[str, dict[tuple[str, int], list[Allele]]](dict)
        for allele in sorted(alleles):
            reach = 1 << (allele.end - allele.start).bit_length()
            self._groups[allele.chromosome].setdefault((allele.variant_type, reach), []).append(allele)

    def has(self, chromosome: str, query: AskRange) -> bool:
        """Return whether one allele meets all conditions of a valid query. `chromosome` is a `chromosome_key`."""
        bases = _wanted_bases(query)
        ends = range(query.end_from, query.end_below)
        lengths = range(query.min_length, (query.max_length or UNBOUNDED) + 1)
        for (variant_type, reach), alleles in self._groups.get(chromosome, {}).items():
            if query.variant_type and variant_type not in VARIANT_TYPES[query.variant_type]:
                continue
            starts = max(query.start_from, ends.start - reach), min(query.start_below, ends.stop)
            first, last = (bisect_left(alleles, start, key=attrgetter("start")) for start in starts)
            candidates = (alleles[index] for index in range(first, last))
            if any(each.end in ends and each.length in lengths and _has_bases(each, bases) for each in candidates):
                return True
        return False


def may_be_untrimmed(query: AskRange) -> bool:
    """Return whether the query's bases may spell an allele that the index stores in a shorter form.

    Trimming needs both sides, without wildcards. A side of one base cannot be trimmed, and N alone spells no allele.
    """
    wanted = _wanted_bases(query)
    sides = [bases for bases in (wanted.reference, wanted.alternate) if bases]
    if not "".join(sides).strip("N") or min(map(len, sides)) == 1:
        return False
    ends = ({bases[at] for bases in sides} for at in (0, -1))
    return any(len(letters - {"N"}) <= 1 for letters in ends)


def _wanted_bases(query: AskRange) -> Allele:
    """Return the query's bases, without the single N that clients send if they do not know the bases."""
    reference, alternate = query.reference.upper(), query.alternate.upper()
    bases = Allele(
        query.chromosome,
        0,
        "" if reference == "N" else reference,
        "" if alternate == "N" and query.variant_type else alternate,
    )
    return bases.trimmed() if bases.reference and bases.alternate and not bases.has_wildcard else bases


def _has_bases(allele: Allele, wanted: Allele) -> bool:
    if allele.is_symbolic:  # Its REF is only the base before it, which many files write as N.
        return len(wanted.reference) <= 1 and not wanted.alternate
    pairs = (wanted.reference, allele.reference), (wanted.alternate, allele.alternate)
    return all(bases_match(pattern, bases) for pattern, bases in pairs if pattern)
