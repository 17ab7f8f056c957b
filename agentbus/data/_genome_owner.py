"""`GenomeOwner`, which answers whether a cohort carries an allele."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

from .._lowlevel import create_once
from .._support._state_folders import state_home
from .._support._validation import count, shown, text
from ..agents._agent import Agent
from ..agents._decorators import on_start, rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError, Refused
from ._assemblies import assembly_key, chromosome_key, known_chromosomes
from ._budget_owner import warn_of_unverified_askers
from ._codec import AlleleAnswer, AskAllele, AskRange, DataOffer, DescribeData
from ._cohort import Cohort
from ._range_index import VARIANT_TYPES, RangeIndex
from ._terms import asker_names, check_asker
from ._vcf import BASES, Allele

LEAST = 5


class GenomeOwner(Agent):
    """Answers, with yes or no, whether enough samples of a cohort carry an allele. See `Beacon`.

    The agent is named after its node. The constructor reads the files or their cache.

    A sample with one or two copies of an allele is one carrier, and a missing genotype (`./.`) is none. Carriers are
    counted across all files. A line may have several alternate alleles. `FILTER` is ignored, so remove unwanted lines
    first. Only range queries find symbolic alleles such as `<DEL>`. Alleles with letters other than `ACGTN` are
    ignored, with a warning. A file is refused if it names a sample twice, or if it was written by bgzip and lacks
    the end-of-file block. Each allele takes about 300 bytes of memory.

    Before alleles are compared, the bases that `REF` and `ALT` share at their start and end are trimmed. Insertions and
    deletions are not left-aligned, because that needs the reference genome. A substitution of up to 50 bases, such as
    `AC` to `GT`, also counts for each base that it changes. A complex allele that also changes the length is not split.
    Normalize both files and queries (see docs/guides/beacon.md).

    In a range query, an allele covers the bases of its trimmed `REF`, which include the base before an insertion or a
    deletion. Its length is the number of bases that it adds (`INS`), removes (`DEL`) or otherwise replaces. A symbolic
    allele has the type in its name, so `<CNV>` is neither `DEL` nor `DUP`. It extends from `POS` to `END`. `SVLEN`
    gives its length if `END` is missing, or if each allele of the line has its own value. A symbolic insertion or a
    breakend covers only `POS`, and has the length 0 without `SVLEN`. `CIPOS` and `CIEND` are ignored.

    For GRCh37 and GRCh38, the lengths in the `##contig` lines are checked. A file is refused if a chromosome has its
    length from the other assembly, or if chromosome 1 has its length from NCBI36 or T2T-CHM13. Any other mismatch
    causes a warning, as does a position beyond the end of a chromosome. Without the lengths, a wrong `assembly` can go
    unnoticed. `hg19` counts as GRCh37, and its different numbering of the mitochondrial DNA is not converted.

    The owner logs the numbers of samples and alleles and the chromosomes that no file has, and warns of a missing
    autosome. Callers never see these messages. The answer for a missing chromosome is no. However, if none of a file's
    chromosome names belongs to the assembly, the file may have the chromosome under another name, and the beacon
    answers with status 503 unless another owner says yes.

    Args:
        file: One or more VCF files with genotypes, optionally compressed with gzip or bgzip. Samples with the same name
            are one person.
        assembly: The reference genome, such as ``"GRCh37"``.
        askers: The agents or nodes that may ask.
        least: The minimum number of carriers for a yes.
        ranges: Whether to answer range and bracket queries. With a binary search, an asker can list every allele that
            has `least` carriers. The carriers of different alleles in a range are never added up.
        cache: The cache's folder, by default ``$AGENTBUS_HOME/genomes``. A file is read again only if it, `least` or
            `assembly` has changed. The cache (mode 0600) names the carriers of rare alleles, so protect and delete it
            like the VCF files.

    Raises:
        BadInput: The file cannot be read, or is not a VCF file with genotypes.
        ConfigurationError: An argument is invalid.
    """

    description: ClassVar[str] = "Answers whether a cohort carries an allele."
    named_after_node: ClassVar[bool] = True

    def __init__(
        self,
        file: str | os.PathLike[str] | Iterable[str | os.PathLike[str]],
        *,
        assembly: str,
        askers: Iterable[str],
        least: int = LEAST,
        ranges: bool = False,
        cache: str | os.PathLike[str] | None = None,
    ) -> None:
        self._askers = create_once(self, "askers", lambda: asker_names(askers))
        if not self._askers:
            raise ConfigurationError('askers is empty. Name who may ask, as in askers=["beacon"]')
        self._assembly = text("assembly", assembly).strip()
        if not self._assembly:
            raise ConfigurationError("the assembly is empty. Name the file's reference genome, such as GRCh37")
        if count("least", least) < 1:
            raise ConfigurationError(f"least={least} is invalid. Use a number of samples above 0")
        if not isinstance(ranges, bool):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"ranges={shown(ranges)} is invalid. Use True or False")
        # A restart must not read the file again, because its errors quote lines and would reach the realm's history.
        self._cohort = create_once(self, "cohort", lambda: Cohort(_paths(file), least, self._assembly, _folder(cache)))
        self._index = create_once(self, "index", lambda: RangeIndex(self._cohort.alleles)) if ranges else None

    @on_start
    async def warn(self, ctx: Context) -> None:
        """Log how the files were read, and warn if the owner can never answer yes or cannot verify its askers."""
        cohort = self._cohort
        ctx.log.info(
            "the cohort was read", samples=cohort.samples, alleles=len(cohort.alleles), files_from_cache=cohort.cached
        )
        for warning in cohort.warnings:
            ctx.log.warning(warning)
        if empty := [name for name in cohort.without_lines if name in cohort.chromosomes]:
            # Many complete cohorts have only the autosomes.
            log = ctx.log.info if set(empty) <= {"X", "Y", "MT"} else ctx.log.warning
            log(
                f"no file has records for the chromosomes {', '.join(empty)}, so every query for them is answered "
                "with no. Check whether a file is missing"
            )
        if not known_chromosomes(self._assembly):
            ctx.log.warning(
                f"the assembly {self._assembly!r} is not GRCh37 or GRCh38, so it is not checked against the files, and "
                "only the files' own chromosome names are known"
            )
        if not cohort.alleles:
            ctx.log.warning("no allele has enough carriers, so every answer is no")
        warn_of_unverified_askers(ctx)

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return the assembly, and whether range queries are enabled."""
        return DataOffer(kind="cohort", assembly=self._assembly, ranges=self._index is not None)

    @rpc(AskAllele, AlleleAnswer)
    async def answer(self, request: AskAllele, ctx: Context) -> AlleleAnswer:
        """Return whether enough samples carry the allele."""
        check_asker(self._askers, ctx.sender, ctx.me)
        if assembly_key(request.assembly) != assembly_key(self._assembly):
            return AlleleAnswer(other_assembly=self._assembly)
        if not (BASES.fullmatch(request.reference) and BASES.fullmatch(request.alternate)):
            raise Refused("the question has no valid bases. Use the letters A, C, G, T and N")
        if (chromosome := self._known_chromosome(request.chromosome)) is None:
            return AlleleAnswer(unknown_chromosome=True)
        allele = Allele(chromosome, request.start, request.reference.upper(), request.alternate.upper())
        exists = self._cohort.has(allele)
        return AlleleAnswer(
            exists=exists,
            checked=needs_check(allele, self._assembly),
            separate_bases=not exists and self._cohort.has_each_base(allele),
        )

    @rpc(AskRange, AlleleAnswer)
    async def answer_range(self, request: AskRange, ctx: Context) -> AlleleAnswer:
        """Return whether enough samples carry one of the alleles that match a range or bracket query."""
        check_asker(self._askers, ctx.sender, ctx.me)
        if assembly_key(request.assembly) != assembly_key(self._assembly):
            return AlleleAnswer(other_assembly=self._assembly)
        if self._index is None:
            raise Refused(f"{ctx.me} has not enabled range queries. Ask for one allele")
        if not all(BASES.fullmatch(bases) for bases in (request.reference, request.alternate) if bases):
            raise Refused("the question has invalid bases. Use the letters A, C, G, T and N")
        if request.variant_type and request.variant_type not in VARIANT_TYPES:
            raise Refused(f"the variant type is unknown. Use one of {', '.join(VARIANT_TYPES)}")
        if request.start_from >= request.start_below or request.end_from >= request.end_below:
            raise Refused("the question has an empty bracket. Give start_below and end_below above the lower limits")
        if (chromosome := self._known_chromosome(request.chromosome)) is None:
            return AlleleAnswer(unknown_chromosome=True)
        # A filter that matches nothing reads every allele in the range.
        return AlleleAnswer(exists=await ctx.work(self._index.has, chromosome, request))

    def _known_chromosome(self, name: str) -> str | None:
        with suppress(ValueError):
            if (chromosome := chromosome_key(name, self._assembly)) in self._cohort.chromosomes:
                return chromosome
        return None


def needs_check(allele: Allele, assembly: str) -> bool:
    """Return whether a no counts only with the owner's confirmation that it has understood the question.

    Another organization runs the owner. If it took a wildcard or an unknown chromosome literally, it would deny
    an allele that it has.
    """
    known = known_chromosomes(assembly)
    return allele.has_wildcard or (bool(known) and allele.chromosome not in known)


def _paths(given: Any) -> list[Path]:
    with suppress(TypeError):  # It is not a single path.
        return [Path(given)]
    with suppress(TypeError):
        if paths := [Path(each) for each in given]:
            return paths
    raise ConfigurationError(f"file={shown(given)} is invalid. Give the path of a VCF file, or a list of paths")


def _folder(cache: str | os.PathLike[str] | None) -> Path:
    return state_home() / "genomes" if cache is None else Path(cache)
