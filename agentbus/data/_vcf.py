"""Reads the alleles of a cohort from a VCF file, and gives each allele one spelling.

Reference: The Variant Call Format Specification, version 4.3, and the SAM specification, section 4.1.2.
"""

from __future__ import annotations

import gzip
import io
import os
import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from math import inf
from typing import NamedTuple

from ..tables import BadInput
from ._assemblies import assembly_with_length, chromosome_key, chromosome_length

BASES = re.compile(r"[ACGTN]+", re.IGNORECASE | re.ASCII)
FIXED_COLUMNS = 9
MAX_SUBSTITUTION = 50
"""The longest multi-base substitution that is split into single bases. A longer one is a structural variant."""
_SYMBOLIC = re.compile(r"[*.].*|.*[.]|.*[][<>].*")
"""Matches the alleles that the specification allows besides bases, such as ``<DEL>`` and breakends."""
_NO_VARIANT = frozenset(("*", ".", "<*>", "<*:DEL>", "<NON_REF>", "<X>", "<CN1>"))
_COPY_NUMBER = re.compile(r"CN(\d+)")
_INTEGER = re.compile(r"[+-]?[0-9]{1,18}")
_AT_ONE_BASE = ("INS", "BND")
"""The types of symbolic alleles that cover only the base at their position."""
_CONTIG = re.compile(r"##contig=<(?:.*,\s*)?ID=([^,>]+)")
_LENGTH = re.compile(r"[<,]\s*length=(\d{1,18})")
_BGZF_END = bytes.fromhex("1f8b08040000000000ff0600424302001b0003000000000000000000")
"""The empty block that ends each complete file of bgzip."""
_chromosome_key = lru_cache(1024)(chromosome_key)
_OTHER_LENGTH = "{count:,} of the ##contig lines have a length that does not match {assembly}. Check the assembly"
_BEYOND_END = "{count:,} of the positions are beyond the end of their chromosome in {assembly}. Check the assembly"
_NO_END = "{count:,} of the symbolic alleles have no valid END or SVLEN, so range queries find them only at their POS"
_OTHER_LETTERS = "{count:,} of the alleles have letters other than A, C, G, T and N, and are left out"


class Allele(NamedTuple):
    """An alternate allele. `start` counts from 0, as in Beacon.

    A symbolic allele, such as ``<DEL>``, has no `reference`. Its `symbolic_length` is 0 if the file gives no length.
    """

    chromosome: str
    start: int
    reference: str
    alternate: str
    symbolic_length: int = 0

    @property
    def is_symbolic(self) -> bool:
        """Whether the allele is a structural variant that is not written as bases."""
        return not self.reference

    @property
    def end(self) -> int:
        """The position after the last reference base."""
        if self.is_symbolic:
            return self.start + 1 + (0 if self.variant_type in _AT_ONE_BASE else self.symbolic_length)
        return self.start + len(self.reference)

    @property
    def length(self) -> int:
        """The number of bases that are gained or lost, or else replaced."""
        if self.is_symbolic:
            return self.symbolic_length
        return abs(len(self.alternate) - len(self.reference)) or len(self.reference)

    @property
    def variant_type(self) -> str:
        """SNP, MNP, INS, DEL or BND, or the first part of a symbolic name, such as DUP for ``<DUP:TANDEM>``."""
        if not self.is_symbolic:
            if gained := len(self.alternate) - len(self.reference):
                return "INS" if gained > 0 else "DEL"
            return "SNP" if len(self.reference) == 1 else "MNP"
        if not self.alternate.startswith("<"):
            return "INS" if self.alternate.endswith(">") else "BND"
        name = self.alternate.strip("<>").partition(":")[0]
        if copies := _COPY_NUMBER.fullmatch(name):  # The 1000 Genomes Project counts the copies on one chromosome.
            return "DEL" if copies[1] == "0" else "DUP"
        return name

    @property
    def has_wildcard(self) -> bool:
        """Whether a base is N."""
        return "N" in (self.reference + self.alternate).upper()

    def trimmed(self) -> Allele:
        """Remove letter case, and the shared bases that other alleles of a VCF line have made necessary."""
        start, reference, alternate = self.start, self.reference.upper(), self.alternate.upper()
        if spare := min(len(reference), len(alternate)) - 1:
            tail = min(spare, _shared(reference[::-1], alternate[::-1]))
            head = min(spare - tail, _shared(reference, alternate))
            start += head
            reference, alternate = reference[head : len(reference) - tail], alternate[head : len(alternate) - tail]
        return Allele(self.chromosome, start, reference, alternate)

    def single_bases(self) -> list[Allele]:
        """Return the changed bases of a trimmed multi-base substitution, or nothing for any other allele."""
        if not 1 < len(self.reference) == len(self.alternate) <= MAX_SUBSTITUTION:
            return []
        pairs = enumerate(zip(self.reference, self.alternate, strict=True), self.start)
        return [Allele(self.chromosome, start, old, new) for start, (old, new) in pairs if old != new]


def bases_match(pattern: str, bases: str) -> bool:
    """Compare bases with a pattern, in which N is any one base."""
    return len(pattern) == len(bases) and all(each in ("N", base) for each, base in zip(pattern, bases, strict=True))


def _shared(first: str, second: str) -> int:
    """Return the length of the common prefix."""
    length = min(len(first), len(second))
    return next((index for index in range(length) if first[index] != second[index]), length)


@dataclass(slots=True)
class VcfContent:
    """What one file contributes to a cohort.

    Attributes:
        samples: The names of the samples.
        contigs: The chromosomes of the ``##contig`` lines.
        chromosomes: The chromosomes of the other lines.
        common: The trimmed alleles that have enough carriers.
        rare: The other alleles, with the indexes of their carriers. Another line or file may add carriers.
        warnings: The signs that the file is misread. They quote no line.
    """

    samples: list[str] = field(default_factory=list[str])
    contigs: set[str] = field(default_factory=set[str])
    chromosomes: set[str] = field(default_factory=set[str])
    common: set[Allele] = field(default_factory=set[Allele])
    rare: dict[Allele, tuple[int, ...]] = field(default_factory=dict[Allele, tuple[int, ...]])
    warnings: list[str] = field(default_factory=list[str])


def read_vcf(path: str | os.PathLike[str], least: int, assembly: str = "") -> VcfContent:
    """Read a file, and sort its alleles by whether at least `least` samples carry them. Raises `BadInput`."""
    content = VcfContent()
    try:
        with open(path, "rb") as file:
            _check_end(file, os.fspath(path))
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            for allele, carriers in _carriers(stream, os.fspath(path), assembly, content):
                if allele not in content.common:
                    carriers.update(content.rare.pop(allele, ()))
                    if len(carriers) >= least:
                        content.common.add(allele)
                    else:
                        content.rare[allele] = tuple(carriers)
    except EOFError, zlib.error, gzip.BadGzipFile:
        raise BadInput(f"{path} is cut off or damaged. Copy or compress the file again") from None
    except OSError as error:
        raise BadInput(f"{path} cannot be read: {error.strerror}. Check the path") from None
    return content


def _check_end(file: io.BufferedReader, path: str) -> None:
    """Refuse a file of bgzip that lacks its later blocks. Its blocks end with whole lines, so gzip notices nothing."""
    start = file.peek(16)[:16]
    if start[:4] == _BGZF_END[:4] and start[12:14] == b"BC" and file.seekable():
        file.seek(max(0, file.seek(0, os.SEEK_END) - len(_BGZF_END)))
        if file.read() != _BGZF_END:
            raise BadInput(f"{path} is cut off: it lacks the end-of-file block of bgzip. Copy or write the file again")
        file.seek(0)


def _carriers(
    lines: Iterable[bytes], path: str, assembly: str, content: VcfContent
) -> Iterator[tuple[Allele, set[int]]]:
    """Yield the alleles with their carriers, and add the names of samples and chromosomes to `content`."""
    width, line, doubts = 0, b"", Counter[str]()
    for number, line in enumerate(lines, 1):
        try:
            text = line.decode().removeprefix("\ufeff").rstrip()
        except UnicodeDecodeError:
            raise BadInput(
                f"{path}, line {number} is not valid text in UTF-8. Save the file as UTF-8, or convert a BCF file with "
                "`bcftools view`"
            ) from None
        cells = text.split("\t")
        if text and not width and not text.startswith("##"):
            width, content.samples = _header_width(cells, path), cells[FIXED_COLUMNS:]
            continue
        contig = _CONTIG.match(text)
        try:
            if contig:
                content.contigs.add(name := chromosome_key(contig[1].strip(), assembly))
                doubts[_OTHER_LENGTH] += _has_other_length(name, text, assembly)
            elif text and not text.startswith("##"):
                if cells[0] == "#CHROM":
                    raise ValueError("it is a second header. Pass several files separately instead of joining them")
                if len(cells) != width:
                    raise ValueError(f"it has {len(cells)} columns, but the header has {width}")
                content.chromosomes.add(name := _chromosome_key(cells[0], assembly))
                yield from _line_carriers(cells, name, doubts)
                doubts[_BEYOND_END] += int(cells[1]) > _chromosome_length(name, assembly)
        except ValueError as error:
            remedy = "Give the file's assembly" if contig else "Correct the line, or export the file again"
            raise BadInput(f"{path}, line {number}: {error}. {remedy}") from None
    if not width:
        _header_width([""], path)
    content.warnings += [text.format(count=count, assembly=assembly) for text, count in doubts.items() if count]
    if not line.endswith(b"\n"):
        content.warnings.append("the last line has no line break. Check that the file is not cut off")


@lru_cache(1024)
def _chromosome_length(chromosome: str, assembly: str) -> float:
    return chromosome_length(chromosome, assembly) or inf


def _has_other_length(chromosome: str, line: str, assembly: str) -> bool:
    """Compare a ``##contig`` line with the assembly. Raises `ValueError` if the line belongs to another assembly.

    Any other length is only suspicious, because some programs derive the length from the last position in the file.
    """
    expected, given = chromosome_length(chromosome, assembly), _LENGTH.search(line)
    if expected is None or given is None or int(given[1]) == expected:
        return False
    if found := assembly_with_length(chromosome, int(given[1])):
        raise ValueError(f"the file has the chromosomes of {found}, not of {assembly}")
    return True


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


def _line_carriers(cells: list[str], chromosome: str, doubts: Counter[str]) -> Iterator[tuple[Allele, set[int]]]:
    """Yield each allele of a line that has carriers, and the single bases of each multi-base substitution."""
    _, position, _, reference, alternates, _, _, info, keys = cells[:FIXED_COLUMNS]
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
        start, alternate = int(position) - 1, choices[index - 1]
        if BASES.fullmatch(reference) and BASES.fullmatch(alternate):
            allele = Allele(chromosome, start, reference, alternate).trimmed()
            yield from ((each, set(samples)) for each in allele.single_bases())
            yield allele, samples
        elif not _SYMBOLIC.fullmatch(alternate):
            doubts[_OTHER_LETTERS] += 1
        elif alternate.upper() not in _NO_VARIANT:
            allele = Allele(chromosome, start, "", alternate.upper())
            allele = allele._replace(symbolic_length=_symbolic_length(allele, index, info))
            doubts[_NO_END] += not allele.length and allele.variant_type not in _AT_ONE_BASE
            yield allele, samples


def _symbolic_length(allele: Allele, index: int, info: str) -> int:
    """Return the length of the symbolic allele with this number, or 0 if the column INFO does not give it."""
    fields = {key: value for key, _, value in (entry.partition("=") for entry in info.split(";"))}
    lengths, end = fields.get("SVLEN", "").split(","), fields.get("END", "")
    length = lengths[min(index, len(lengths)) - 1]
    own = abs(int(length)) if _INTEGER.fullmatch(length) else 0
    if allele.variant_type in _AT_ONE_BASE or not _INTEGER.fullmatch(end) or (own and len(lengths) > 1):
        return own
    return max(0, int(end) - allele.start - 1) or own  # Before VCF 4.4, SVLEN is the change in length, not the extent.


@lru_cache(1024)
def _called(genotype: str) -> frozenset[int]:
    """Return the numbers of the alternate alleles in a genotype such as ``0|1``, ``./2`` or ``1``."""
    calls = [call for call in re.split("[/|]", genotype) if call not in ("", ".")]
    if not all(call.isascii() and call.isdecimal() for call in calls):
        raise ValueError("a genotype is not written like 0/1, 1|1 or ./.")
    return frozenset(map(int, calls)) - {0}
