"""Reads the alleles of a cohort from a VCF file, and gives each allele one spelling.

Reference: The Variant Call Format Specification, version 4.3.
"""

from __future__ import annotations

import gzip
import os
import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple

from ..tables import BadInput

BASES = re.compile(r"[ACGTN]+", re.IGNORECASE | re.ASCII)
ACCESSION = re.compile(r"(refseq:)?NC_0000[0-2]\d(\.\d+)?", re.IGNORECASE)
"""The RefSeq name of a human chromosome. It would silently differ from the usual names, so it is refused."""
FIXED_COLUMNS = 9
_ASSEMBLIES = {"hg19": "grch37", "b37": "grch37", "hg38": "grch38"}
_FIRST_LENGTHS = {"249250621": "GRCh37", "248956422": "GRCh38"}
"""The length of chromosome 1 in each human assembly."""
_FIRST_CONTIG = re.compile(r"##contig=<ID=(?:chr)?1,(?:.*,)?length=(\d+)")
_NUMBERED = {"23": "X", "24": "Y", "25": "X", "26": "MT"}
"""The numbers that PLINK writes for human chromosomes. 25 is the pseudoautosomal part of X."""


class Allele(NamedTuple):
    """An alternate allele. `start` counts from 0, as in Beacon."""

    chromosome: str
    start: int
    reference: str
    alternate: str

    def normalized(self, assembly: str = "") -> Allele:
        """Remove ``chr``, letter case, and the shared bases that other alleles of a VCF line have made necessary."""
        name = self.chromosome.upper().removeprefix("CHR")
        if name in _NUMBERED and assembly_key(assembly) in _ASSEMBLIES.values():
            name = _NUMBERED[name]
        start, reference, alternate = self.start, self.reference.upper(), self.alternate.upper()
        if spare := min(len(reference), len(alternate)) - 1:
            tail = min(spare, _shared(reference[::-1], alternate[::-1]))
            head = min(spare - tail, _shared(reference, alternate))
            start += head
            reference, alternate = reference[head : len(reference) - tail], alternate[head : len(alternate) - tail]
        return Allele("MT" if name == "M" else name, start, reference, alternate)


def _shared(first: str, second: str) -> int:
    """Return the length of the common prefix."""
    length = min(len(first), len(second))
    return next((index for index in range(length) if first[index] != second[index]), length)


def assembly_key(name: str) -> str:
    """Return one spelling for the names of an assembly. A patch release such as ``GRCh37.p13`` moves no position."""
    key = re.sub(r"\.p\d+$", "", name.strip().lower())
    return _ASSEMBLIES.get(key, key)


def read_alleles(path: str | os.PathLike[str], least: int, assembly: str = "") -> set[Allele]:
    """Return the normalized alleles that at least `least` samples carry. Raises `BadInput`."""
    common: set[Allele] = set()
    rare: dict[Allele, tuple[int, ...]] = {}  # A later line may add carriers, or name the same carriers again.
    try:
        with open(path, "rb") as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            for allele, carriers in _carriers(stream, os.fspath(path), assembly):
                if allele not in common:
                    carriers.update(rare.pop(allele, ()))
                    if len(carriers) >= least:
                        common.add(allele)
                    else:
                        rare[allele] = tuple(carriers)
    except (EOFError, zlib.error, gzip.BadGzipFile):
        raise BadInput(f"{path} is cut off or damaged. Copy or compress the file again") from None
    except OSError as error:
        raise BadInput(f"{path} cannot be read: {error.strerror}. Check the path") from None
    return common


def _carriers(lines: Iterable[bytes], path: str, assembly: str) -> Iterator[tuple[Allele, set[int]]]:
    width = 0
    for number, line in enumerate(lines, 1):
        text = line.decode(errors="replace").removeprefix("\ufeff").rstrip()
        if not text or text.startswith("##"):
            _check_assembly(text, path, assembly)
            continue
        cells = text.split("\t")
        if not width:
            width = _header_width(cells, path)
            continue
        try:
            if len(cells) != width:
                raise ValueError(f"it has {len(cells)} columns, but the header has {width}")
            yield from _line_carriers(cells, assembly)
        except ValueError as error:
            raise BadInput(f"{path}, line {number}: {error}. Correct the line, or export the file again") from None
    if not width:
        _header_width([""], path)


def _check_assembly(line: str, path: str, assembly: str) -> None:
    """Refuse a header line that belongs to the other human assembly, because all positions would be wrong."""
    found = _FIRST_LENGTHS.get(contig[1]) if (contig := _FIRST_CONTIG.match(line)) else None
    if found and assembly_key(assembly) in set(_ASSEMBLIES.values()) - {assembly_key(found)}:
        raise BadInput(f"{path} has the chromosomes of {found}, not of {assembly}. Give {found} as the assembly")


def _header_width(cells: list[str], path: str) -> int:
    if cells[0] != "#CHROM":
        raise BadInput(
            f"{path} has no header line that starts with #CHROM and a tab. Give a VCF file, which may be compressed "
            "with gzip or bgzip. Convert a BCF file with `bcftools view`"
        )
    if len(cells) <= FIXED_COLUMNS:
        raise BadInput(f"{path} has no samples, so carriers cannot be counted. Give a VCF file with genotypes")
    sample, times = Counter(cells[FIXED_COLUMNS:]).most_common(1)[0]
    if times > 1:
        raise BadInput(f"{path} has the sample {sample!r} {times} times. Keep one column, so that it is one carrier")
    return len(cells)


def _line_carriers(cells: list[str], assembly: str) -> Iterator[tuple[Allele, set[int]]]:
    """Yield each allele of a line that has carriers. Symbolic alleles, such as ``<DEL>``, are left out."""
    chromosome, position, _, reference, alternates, *_, keys = cells[:FIXED_COLUMNS]
    if ACCESSION.fullmatch(chromosome):
        raise ValueError(f"the chromosome {chromosome} must have a name such as 2 or chr2")
    if not (position.isascii() and position.isdecimal()):
        raise ValueError("POS is not a whole number")
    if keys.partition(":")[0] != "GT":
        raise ValueError("FORMAT does not start with GT, so the line has no genotypes")
    carriers = defaultdict[int, set[int]](set)
    for sample, cell in enumerate(cells[FIXED_COLUMNS:]):
        for index in _called(cell.partition(":")[0]):
            carriers[index].add(sample)
    choices = alternates.split(",")
    for index, samples in carriers.items():
        if index > len(choices):
            raise ValueError(f"a genotype names allele {index}, but ALT has only {len(choices)}")
        if BASES.fullmatch(reference) and BASES.fullmatch(choices[index - 1]):
            yield Allele(chromosome, int(position) - 1, reference, choices[index - 1]).normalized(assembly), samples


@lru_cache(1024)
def _called(genotype: str) -> frozenset[int]:
    """Return the numbers of the alternate alleles in a genotype such as ``0|1``, ``./2`` or ``1``."""
    calls = [call for call in re.split("[/|]", genotype) if call not in ("", ".")]
    if not all(call.isascii() and call.isdecimal() for call in calls):
        raise ValueError("a genotype is not written like 0/1, 1|1 or ./.")
    return frozenset(map(int, calls)) - {0}
