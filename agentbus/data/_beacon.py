"""The `Beacon` agent, which passes questions from HTTP clients to the owners of genomes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from copy import copy
from functools import partial
from math import inf
from typing import ClassVar

from .._concurrency._tasks import OwnedTasks
from .._support._validation import number, shown, text
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..errors import AgentBusError, Busy, ConfigurationError, Refused, error_text
from ._ask import _owner_names  # pyright: ignore[reportPrivateUsage]
from ._assemblies import assemblies_of, assembly_key, chromosome_key, chromosome_length, known_chromosomes
from ._beacon_queries import VariantQuestion
from ._codec import AlleleAnswer, AskAllele, AskRange, DataOffer, DescribeData
from ._genome_owner import needs_check
from ._range_index import may_be_untrimmed
from ._vcf import Allele

PORT = 5050
BEACON_ID = "org.example.beacon"


class _RangesDisabled(Refused):
    """An owner's offer does not include range queries."""


class Beacon(Agent):
    """Serves GA4GH Beacon v2 for several `GenomeOwner` agents. It needs the ``web`` package extra.

    See docs/guides/beacon.md. The answer is yes if any owner with the requested assembly
    says yes, no if all say no, and otherwise an error. Each owner's `askers` must list this agent's name, by default
    ``beacon``.

    With identities, enroll each owner and the beacon with its own name for both ``--node`` and ``--agent``.

    The beacon serves `/g_variants` and the required endpoints `/`, `/info`, `/service-info`, `/configuration`,
    `/entry_types`, `/map` and `/filtering_terms`. Its granularity is always `boolean`, even if a request asks for
    `count` or `record`. A query has these parameters, in the URL of a GET or in `query.requestParameters` of a POST:

    * `assemblyId`: `hg19`, `b37` and `hs37d5` mean `GRCh37`, and `hg38` means `GRCh38`. Accessions such as
      `GCF_000001405.39` and `GCA_000001405.15` are accepted. It is optional if `referenceName` is a versioned
      accession.
    * `referenceName`: `chr2` equals `2`, and `chrM` equals `MT`. GRCh37 and GRCh38 also have accessions such as
      `NC_000017.11` and `CM000679.2`, and PLINK's numbers (`23` and `25` for `X`, `24` for `Y`, `26` for `MT`). An
      owner also accepts the names in its `##contig` lines, or for another assembly without such lines, the names in its
      file.
    * `start`: the position, counted from 0.
    * `referenceBases` and `alternateBases`: one allele, written as in `REF` and `ALT`. `N` matches any one base, and
      `least` applies to each matching allele separately.

    With `end`, the query is a range or bracket query, which an owner refuses unless it has enabled `ranges`:

    * With one `start` and one `end`, it matches each allele that overlaps the range. The range excludes `end`.
    * With `start=A,B` and `end=C,D`, it matches each allele with `A <= start < B` and `C <= end < D`.
    * `referenceBases`, `alternateBases`, `variantType`, `variantMinLength` and `variantMaxLength` are optional, and
      narrow the query. `GenomeOwner` defines the extent and the length of an allele.
    * Bases are compared with the trimmed allele, so give both parameters to find an untrimmed spelling. If the bases
      cannot be trimmed and may match an allele in the range, the query fails with status 400. The placeholder
      `referenceBases=N` matches every allele, and so does `alternateBases=N` together with a `variantType`.
    * The types are `SNP` or `SNV`, `MNP` or `MNV`, `INS`, `DEL`, `INDEL`, `DUP`, `INV`, `BND`, and `CNV`, which
      includes `DEL` and `DUP`. `EFO:0030067` and `SO:0001743` mean `DEL`. `EFO:0030070` and `SO:0001742` mean `DUP`.

    The first yes is returned at once. A no needs only the owners that know the chromosome. The status is 400 if no
    owner has the assembly or knows the chromosome, if `start` is beyond the end of a human chromosome, or if the
    request has `geneId` or a filter. It is 404 for an unknown path. It is 503, and the cause is logged, if no owner
    says yes and one has refused, cannot resolve the chromosome or has timed out. An owner that last reported another
    assembly does not count. If an owner has all bases of a multi-base substitution only as separate variants, they may
    or may not occur together, so the query gets status 400 instead of a no.

    Args:
        to: The names of the owners.
        host: The address to listen on. Everybody who can reach it may ask.
        port: The port, or 0 for any free port.
        beacon_id: The service's id in responses, usually a reversed domain name.
        organization: The operator that ``/info`` reports, by default `beacon_id`.
        public_url: The URL for clients that use a proxy or another host name.
        timeout_s: The longest wait for an owner.

    Attributes:
        url: The listening address, once the agent has started.

    Raises:
        ConfigurationError: An argument is invalid, or the extra ``web`` is not installed.
    """

    description: ClassVar[str] = "Serves GA4GH Beacon v2."

    def __init__(
        self,
        to: str | Sequence[str],
        *,
        host: str = "127.0.0.1",
        port: int = PORT,
        beacon_id: str = BEACON_ID,
        organization: str | None = None,
        public_url: str | None = None,
        timeout_s: float = 5.0,
    ) -> None:
        from .._web import checked_public_url

        if not 0 < number("timeout_s", timeout_s) < inf:
            raise ConfigurationError(f"timeout_s={timeout_s} is invalid. Use a number of seconds above 0")
        self.url = ""
        self._owners = _owner_names(to)
        self._host, self._port, self._public_url = host, port, checked_public_url(public_url)
        self._id = text("beacon_id", beacon_id)
        self._organization = text("organization", organization or beacon_id)
        self._timeout_s = timeout_s
        self._assemblies: dict[str, str] = {}  # the assembly that each owner has reported last

    @lifespan
    async def serve(self, ctx: Context) -> AsyncIterator[None]:
        """Listen for HTTP requests."""
        from .._web import WebServer
        from ._beacon_api import BeaconApi

        app = BeaconApi(self._id, self._organization, partial(self._exists, ctx)).app(self._host, self._public_url)
        async with WebServer(app, name="the beacon", host=self._host, port=self._port) as server:
            self.url = server.url
            yield

    async def _exists(self, ctx: Context, question: VariantQuestion) -> bool:
        """Ask the owners. Raises `Refused` for an unknown assembly or chromosome, and `Busy` for a missing answer."""
        wanted = [assembly_key(question.assembly)] if question.assembly else assemblies_of(question.chromosome)
        try:
            question.chromosome = chromosome_key(question.chromosome, question.assembly or wanted[0])
        except ValueError as error:
            raise Refused(f"{error}. Correct referenceName or assemblyId") from None
        _check_position(question, wanted)
        without_ranges: list[str] = []
        answers: list[AlleleAnswer] = []
        failures: dict[str, str] = {}
        in_table = question.chromosome in known_chromosomes(wanted[0])

        async def ask(owner: str) -> bool:
            try:
                answer = await self._ask(ctx, owner, question, wanted)
            except AgentBusError as error:
                ctx.log.warning("an owner has not answered", owner=owner, error=error_text(error))
                if isinstance(error, _RangesDisabled):
                    without_ranges.append(owner)
                elif owner not in self._assemblies or assembly_key(self._assemblies[owner]) in wanted:
                    failures[owner] = type(error).__name__  # Clients do not get the text, which may describe the realm.
                return False
            if answer.unknown_chromosome and in_table:  # The owner may have this chromosome under another name.
                failures[owner] = "its files have other chromosome names"
            answers.append(answer)
            return answer.exists

        async with OwnedTasks() as tasks:
            asked = [tasks.spawn(ask(owner), f"{ctx.me}: ask {owner}") for owner in self._owners]
            for answered in asyncio.as_completed(asked):
                if await answered:
                    return True
        if without_ranges:
            raise Busy(
                f"the answer is unknown, because these owners refuse range queries: {', '.join(sorted(without_ranges))}"
                ". Ask for one allele without end, or ask the owners to enable ranges"
            )
        if failures:
            missing = ", ".join(f"{owner} ({kind})" for owner, kind in sorted(failures.items()))
            raise Busy(f"the answer is unknown, because these owners have not answered: {missing}. Try again later")
        self._check_denial(question, answers)
        if isinstance(question, AskRange) and may_be_untrimmed(question):
            await self._check_no_other_spelling(ctx, question)
        return False

    async def _check_no_other_spelling(self, ctx: Context, question: AskRange) -> None:
        """Raise `Refused` if an allele meets all conditions but the bases. Any client could ask for that itself."""
        without_bases = copy(question)
        without_bases.ClearField("reference")
        without_bases.ClearField("alternate")
        if await self._exists(ctx, without_bases):
            raise Refused(
                "the answer is unknown, because these bases may be an untrimmed spelling of an allele in the range. "
                "Give both referenceBases and alternateBases, without N"
            )

    def _check_denial(self, question: VariantQuestion, answers: Sequence[AlleleAnswer]) -> None:
        """Raise `Refused` unless the answers of all owners, none of which is yes, amount to a no."""
        if any(answer.separate_bases for answer in answers):
            raise Refused(
                "each changed base of this multi-base variant is known, but not whether they occur together. Ask for "
                "each base separately"
            )
        if any(answer.HasField("exists") for answer in answers):
            return
        if any(answer.unknown_chromosome for answer in answers):
            raise Refused(
                f"referenceName={shown(question.chromosome)} is not a known chromosome. Give a name such as 2 or chr2, "
                "or a RefSeq accession of the assembly"
            )
        found = " and ".join(sorted(set(self._assemblies.values())))
        raise Refused(f"this beacon has genomes of the assembly {found}. Ask with its assemblyId and its positions")

    async def _ask(self, ctx: Context, owner: str, question: VariantQuestion, wanted: Sequence[str]) -> AlleleAnswer:
        """Send the question only if the owner has a wanted assembly. The owner may have changed its assembly."""
        is_range = isinstance(question, AskRange)
        if is_range or assembly_key(self._assemblies.get(owner, "")) not in wanted:
            offer = await ctx.request(DescribeData(), DataOffer, to=owner, timeout_s=self._timeout_s)
            if offer.kind != "cohort":
                raise Refused(f"{owner} has a {offer.kind}, not a cohort. agentbus data ls shows the owners")
            self._assemblies[owner] = offer.assembly
            if is_range and not offer.ranges and assembly_key(offer.assembly) in wanted:
                raise _RangesDisabled(f"{owner} refuses range queries. It can enable them with --ranges (ranges=True)")
        assembly = self._assemblies[owner]
        if assembly_key(assembly) not in wanted:
            return AlleleAnswer(other_assembly=assembly)
        own = copy(question)
        own.assembly = assembly
        answer = await ctx.request(own, AlleleAnswer, to=owner, timeout_s=self._timeout_s)
        if answer.HasField("other_assembly"):
            self._assemblies[owner] = answer.other_assembly
        elif isinstance(own, AskAllele) and answer.HasField("exists") and not (answer.exists or answer.checked):
            allele = Allele(own.chromosome, own.start, own.reference, own.alternate)
            if needs_check(allele, assembly):
                raise Refused(
                    f"{owner} may not have understood the wildcard or the chromosome. Ask its operator to run the same "
                    "agentbus as the beacon"
                )
        return answer


def _check_position(question: VariantQuestion, assemblies: Sequence[str]) -> None:
    """Refuse a question that only an allele beyond the end of the chromosome could match."""
    length = max(chromosome_length(question.chromosome, each) or inf for each in assemblies)
    position = question.start if isinstance(question, AskAllele) else max(question.start_from, question.end_from - 1)
    if position >= length:
        raise Refused(
            f"the position {position} is beyond the end of chromosome {question.chromosome}, which has {length:,} "
            "bases. Correct start, end or assemblyId"
        )
