"""`GenomeOwner`, which answers whether a cohort carries an allele."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import ClassVar

from .._validation import count, text
from ..agents._agent import Agent, kept
from ..agents._decorators import on_start, rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError, Refused
from ._codec import AlleleAnswer, AskAllele, DataOffer, DescribeData
from ._table_owner import warn_of_unverified_askers
from ._terms import asker_names, check_asker
from ._vcf import BASES, Allele, assembly_key, read_alleles

LEAST = 5


class GenomeOwner(Agent):
    """Answers, with yes or no, whether enough samples of a cohort carry an allele. See `Beacon`.

    The agent is named after its node. The constructor reads the file, and keeps neither genotypes nor counts.

    Args:
        file: The path of a VCF file with genotypes, which may be compressed with gzip or bgzip.
        assembly: The reference genome of the file's positions, such as ``"GRCh37"``.
        askers: The names of the agents or nodes that may ask.
        least: The minimum number of samples that must carry an allele for the answer to be yes.

    Raises:
        BadInput: The file cannot be read, or is not a VCF file with genotypes.
        ConfigurationError: An argument is invalid.
    """

    description: ClassVar[str] = "Answers whether a cohort carries an allele."
    named_after_node: ClassVar[bool] = True

    def __init__(
        self, file: str | os.PathLike[str], *, assembly: str, askers: Iterable[str], least: int = LEAST
    ) -> None:
        self._askers = kept(self, "askers", lambda: asker_names(askers))
        if not self._askers:
            raise ConfigurationError('askers is empty. Name who may ask, as in askers=["beacon"]')
        self._assembly = text("assembly", assembly).strip()
        if not self._assembly:
            raise ConfigurationError("the assembly is empty. Name the file's reference genome, such as GRCh37")
        if count("least", least) < 1:
            raise ConfigurationError(f"least={least} is invalid. Use a number of samples above 0")
        # A restart must not read the file again, because its errors quote lines and would reach the realm's history.
        self._alleles = kept(self, "alleles", lambda: read_alleles(file, least, self._assembly))

    @on_start
    async def warn(self, ctx: Context) -> None:
        """Log a warning if the owner can never say yes, or cannot verify who asks."""
        if not self._alleles:
            ctx.log.warning("no allele has enough carriers, so every answer is no")
        warn_of_unverified_askers(ctx)

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return the assembly."""
        return DataOffer(kind="cohort", assembly=self._assembly)

    @rpc(AskAllele, AlleleAnswer)
    async def answer(self, request: AskAllele, ctx: Context) -> AlleleAnswer:
        """Return whether enough samples carry the allele."""
        check_asker(self._askers, ctx.sender, ctx.me)
        if assembly_key(request.assembly) != assembly_key(self._assembly):
            return AlleleAnswer(other_assembly=self._assembly)
        if not (BASES.fullmatch(request.reference) and BASES.fullmatch(request.alternate)):
            raise Refused("the question has no valid bases. Use the letters A, C, G, T and N")
        allele = Allele(request.chromosome, request.start, request.reference, request.alternate)
        return AlleleAnswer(exists=allele.normalized(self._assembly) in self._alleles)
