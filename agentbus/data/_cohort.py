"""The alleles of a cohort, which are joined from its VCF files, and a cache that saves reading a file again.

The cache of a file names the carriers of its rare alleles, because another file may add further carriers. It is
therefore as private as the file itself.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import zlib
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from .._support._file_operations import replace_file
from ._assemblies import assembly_key, known_chromosomes
from ._vcf import Allele, VcfContent, bases_match, read_vcf

_FORMAT = 3
"""Raise this number when the same file gives another `VcfContent`."""
_END_BYTES = 1 << 20


class Cohort:
    """The alleles that at least `least` samples of some files carry. Samples with the same name are one person.

    Attributes:
        alleles: The normalized alleles in sorted order.
        chromosomes: The names for which the answer may be no.
        cached: The number of files that did not have to be read.
        samples: The number of different samples.
        without_lines: The chromosomes of the assembly's table that occur in no line.
        warnings: The signs that a file is misread, and the problems with the cache.

    Raises:
        BadInput: A file cannot be read, or is not a VCF file with genotypes.
    """

    def __init__(self, files: Sequence[Path], least: int, assembly: str, cache: Path) -> None:
        self.cached = 0
        self.warnings: list[str] = []
        known = known_chromosomes(assembly)
        self.chromosomes, without_lines, samples, foreign = set(known), set(known), set[str](), False
        common: set[Allele] = set()
        rare: dict[Allele, tuple[str, ...]] = {}
        for file in files:
            content = self._read(file, least, assembly, cache)
            # The name of a small contig could reveal a rare allele, so the lines count only if nothing else has names.
            self.chromosomes.update(content.contigs if content.contigs or known else content.chromosomes)
            self.warnings += [f"{file}: {warning}" for warning in content.warnings]
            if known and content.chromosomes and known.isdisjoint(content.chromosomes):
                foreign = True
                self.warnings.append(
                    f"{file} has no records for any chromosome of {assembly}, so queries for chromosomes without "
                    "records get an error. If the file uses other chromosome names, rename them with "
                    "`bcftools annotate --rename-chrs`"
                )
            without_lines -= content.chromosomes
            samples.update(content.samples)
            common.update(content.common)
            for allele, indexes in content.rare.items():
                carriers = {*rare.pop(allele, ()), *(content.samples[index] for index in indexes)}
                if len(carriers) >= least:
                    common.add(allele)
                else:
                    rare[allele] = tuple(carriers)
        self.alleles = sorted(common)
        self.chromosomes.update(allele.chromosome for allele in common)
        if foreign:  # The lines of these chromosomes may be in that file, under names that the table lacks.
            self.chromosomes -= without_lines
        self.samples = len(samples)
        self.without_lines = sorted(without_lines, key=lambda name: (not name.isdecimal(), len(name), name))

    def _read(self, file: Path, least: int, assembly: str, cache: Path) -> VcfContent:
        if (state := _state(file)) is None:
            return read_vcf(file, least, assembly)
        name = json.dumps([os.path.realpath(file), least, assembly_key(assembly)])
        path = cache / f"{hashlib.sha256(name.encode()).hexdigest()}.json.gz"
        if (content := _load(path, state)) is not None:
            self.cached += 1
            return content
        content = read_vcf(file, least, assembly)
        try:
            _store(path, state, content)
        except OSError as error:
            self.warnings.append(
                f"cannot write the cache in {cache}: {error.strerror}. The next start reads {file} again. Name another "
                "folder with --cache (cache=...)"
            )
        return content

    def has(self, asked: Allele) -> bool:
        """Return whether an allele matches. `asked` has a `chromosome_key` and upper-case bases. N is any base."""
        if not asked.has_wildcard:
            asked = asked.trimmed()
            return asked in self._at(asked.chromosome, asked.start)
        # A stored allele lacks the bases that both sides share, and an N may stand for such a base.
        reference, alternate = asked.reference, asked.alternate
        most_tail = _shareable(reference[::-1], alternate[::-1])
        for head in range(_shareable(reference, alternate) + 1):
            for stored in self._at(asked.chromosome, asked.start + head):
                tail = len(reference) - head - len(stored.reference)
                if (
                    0 <= tail <= most_tail
                    and bases_match(reference[head : len(reference) - tail], stored.reference)
                    and bases_match(alternate[head : len(alternate) - tail], stored.alternate)
                ):
                    return True
        return False

    def has_each_base(self, asked: Allele) -> bool:
        """Return whether `asked` is a multi-base substitution whose changed bases all have enough carriers."""
        bases = [] if asked.has_wildcard else asked.trimmed().single_bases()
        return bool(bases) and all(map(self.has, bases))

    def _at(self, chromosome: str, start: int) -> list[Allele]:
        first, end = (bisect_left(self.alleles, Allele(chromosome, each, "", "")) for each in (start, start + 1))
        return [allele for allele in self.alleles[first:end] if not allele.is_symbolic]


def _shareable(first: str, second: str) -> int:
    """Return the length of the longest prefix that can be equal, and that leaves a base on each side."""
    most = min(len(first), len(second)) - 1
    return next((at for at in range(most) if first[at] != second[at] and "N" not in (first[at], second[at])), most)


def _state(file: Path) -> list[int | str] | None:
    """Return values that change whenever the file changes, or None for a pipe or a file that cannot be read."""
    with suppress(OSError):
        if file.is_file():
            with file.open("rb") as stream:
                status = os.fstat(stream.fileno())
                # A small file can be written twice within one tick of the file system's clock.
                ends = hashlib.sha256(stream.read(_END_BYTES))
                stream.seek(max(0, status.st_size - _END_BYTES))
                ends.update(stream.read(_END_BYTES))
            return [_FORMAT, status.st_size, status.st_mtime_ns, status.st_ctime_ns, ends.hexdigest()]
    return None


def _load(path: Path, state: list[int | str]) -> VcfContent | None:
    """Return None if the cache is missing, out of date or damaged. The checksum of gzip reveals damage."""
    with suppress(OSError, EOFError, zlib.error, ValueError, TypeError), gzip.open(path) as stream:
        if json.loads(stream.readline()) == state:
            samples, contigs, chromosomes, common, rare, warnings = json.loads(stream.read())
            carriers = {Allele(*allele): tuple(indexes) for allele, indexes in rare}
            alleles = {Allele(*each) for each in common}
            return VcfContent(samples, set(contigs), set(chromosomes), alleles, carriers, warnings)
    return None


def _store(path: Path, state: list[int | str], content: VcfContent) -> None:
    parts = [
        content.samples,
        content.contigs,
        content.chromosomes,
        content.common,
        content.rare.items(),
        content.warnings,
    ]
    text = f"{json.dumps(state)}\n{json.dumps([list(part) for part in parts])}"
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(path, gzip.compress(text.encode(), 1), sync=False)
