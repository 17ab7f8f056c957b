"""The beacon's range and bracket queries, and multi-base variants."""

import json
from pathlib import Path
from random import Random

import pytest

from agentbus import Node, Refused
from agentbus.data import GenomeOwner
from agentbus.data._beacon_queries import parse_question
from agentbus.data._codec import AlleleAnswer, AskRange
from agentbus.data._range_index import RangeIndex
from agentbus.data._vcf import Allele, read_vcf

from .test_beacon import client_of, get, outcome

PLACE = {"assemblyId": "GRCh37", "referenceName": "2"}


def owner(folder, *lines, **options):
    """Return an owner of three samples. Each line is written as ``CHROM POS REF ALT INFO GENOTYPE...``."""
    rows = [["#CHROM", "POS", "ID", "REF", "ALT", "QUAL", "FILTER", "INFO", "FORMAT", "a", "b", "c"]]
    rows += [[*row[:2], ".", *row[2:4], ".", ".", row[4], "GT", *row[5:]] for row in map(str.split, lines)]
    if lines:
        (folder / "cohort.vcf").write_text("".join("\t".join(row) + "\n" for row in rows))
    settings = {"assembly": "GRCh37", "askers": ["beacon"], "least": 2, "ranges": True}
    return GenomeOwner(folder / "cohort.vcf", **settings | options)


async def query(session, start, end, **more):
    return await outcome(session.get("/g_variants", params=PLACE | {"start": start, "end": end} | more))


def test_range_index_equals_a_search_of_all_alleles():
    rng = Random(1)
    spans = [(start, start + rng.choice([1, 1, 2, 3, 8, 31, 64])) for start in rng.sample(range(500), 25)]
    index = RangeIndex(Allele("2", start, "A" * (end - start), "C") for start, end in spans)
    for at in range(600):
        overlapping = parse_question(PLACE | {"start": at, "end": at + 2})
        assert index.has("2", overlapping) == any(start < at + 2 and at < end for start, end in spans)
        bracket = parse_question(PLACE | {"start": [at, at + 9], "end": [at + 5, at + 35]})
        assert index.has("2", bracket) == any(0 <= start - at < 9 and 5 <= end - at < 35 for start, end in spans)


async def test_range_needs_one_allele_with_enough_carriers_that_meets_all_filters(tmp_path):
    lines = ("2 100 C A . 1 1 0", "2 200 C A,G . 1 2 0", "2 201 C T . 0 0 1", "2 300 ATTG A . 1 1 0")
    async with client_of({"north": owner(tmp_path, *lines, "2 400 AT ACCT . 1 1 0")}) as session:
        for start, end, filters, exists in [
            (99, 100, {}, True),
            (0, 99, {}, False),
            (100, 299, {}, False),  # Three rare alleles do not add up.
            (302, 303, {}, True),
            (302, 303, {"referenceBases": "N"}, True),
            (0, 999, {"alternateBases": "N", "variantType": "INS"}, True),
            (303, 399, {}, False),
            (0, 10**12, {"referenceName": "chr3"}, False),
            (0, 999, {"variantType": "ins", "variantMinLength": 2, "variantMaxLength": 2}, True),
            (0, 999, {"variantType": "INS", "variantMinLength": 3}, False),
            (0, 999, {"variantType": "DEL", "variantMaxLength": 2}, False),
            (100, 999, {"variantType": "SNP"}, False),
            (0, 999, {"alternateBases": "anc"}, True),
            (0, 999, {"alternateBases": "G"}, False),
            (0, 999, {"referenceBases": "AT", "alternateBases": "ACCT"}, True),
            ("299,300", "303,304", {}, True),
            ("299,300", "300,303", {}, False),
        ]:
            assert await query(session, start, end, **filters) is exists, (start, end, filters)


async def test_range_finds_structural_variants_also_from_the_cache(tmp_path):
    first = owner(
        tmp_path,
        "2 1000 C <DEL:ME> CIEND=-5,5;END=1500;SVLEN=-480 1 0 0",
        "2 1000 N <DEL:ME> SVLEN=-500 0 1 0",
        "2 1000 C <DEL:ME> END=1900 0 0 1",
        "2 2000 C <CN0>,<CN2> SVLEN=100,300;END=2300 1/2 2 0",
        "2 3000 C <INS> SVLEN=500;END=3001 1 1 0",
        "2 4000 C C]3:77] . 1 1 0",
        "2 5000 C *,<NON_REF>,<*:DEL> END=5900 1/2/3 1/2/3 0",
        "2 6000 C <INV> END=. 1 1 0",
    )
    (warning,) = read_vcf(tmp_path / "cohort.vcf", 2).warnings
    assert warning.startswith("1 of the symbolic alleles")
    second = owner(tmp_path)
    assert (second._cohort.cached, second._cohort.alleles) == (1, first._cohort.alleles)
    async with client_of({"north": second}) as session:
        for start, end, kind, exists in [
            (1499, 1500, "EFO:0030067", True),
            (1500, 9000, "DEL", False),
            (2299, 2300, "DUP", True),
            (2300, 9000, "CNV", False),
            (2999, 3000, "INS", True),
            (3000, 3999, "", False),
            (0, 9000, "BND", True),
            (4000, 5999, "", False),
            (5999, 6000, "INV", True),
        ]:
            assert await query(session, start, end, variantType=kind) is exists, (start, end, kind)
        assert await query(session, 0, 9000, alternateBases="NNNNN") is False
        for bases in ({"referenceBases": "N"}, {"referenceBases": "C"}, {"alternateBases": "N"}):
            assert await query(session, 1100, 1200, variantType="DEL", **bases) is True


async def test_range_examples_of_the_specification_are_answered(tmp_path):
    examples = json.loads(Path(__file__).with_name("beacon_requests.json").read_text())["examples"]
    texts = {each["name"]: each["request"] for each in examples}
    for end, exists in [(7700000, True), (7500000, False)]:
        north = owner(tmp_path, f"17 7000000 G <DEL> END={end} 1 1 0", assembly="GRCh38")
        async with client_of({"north": north}) as session:
            for name in ("Beacon Range Queries: Beacon v2 GET", "Beacon Bracket Queries: Beacon v1"):
                assert await outcome(session.get(f"/g_variants{texts[name]}")) is exists
            body = texts["Beacon Bracket Queries: Beacon v2 POST"]
            assert await outcome(session.post("/g_variants", data=body)) is exists


async def test_owner_without_ranges_refuses_unless_it_has_another_assembly(tmp_path):
    owners = {
        "north": owner(tmp_path, "2 100 C A . 1 1 0"),
        "south": owner(tmp_path, "2 200 C A . 1 1 0", ranges=False),
        "west": owner(tmp_path, assembly="GRCh38"),
    }
    async with client_of(owners) as session:
        assert await query(session, 0, 150) is True
        refusal = await query(session, 150, 250)
        assert (refusal[:3], "refuse range queries: south." in refusal) == ("503", True)
        assert await query(session, 250, 350) == refusal
        assert await query(session, 0, 150, assemblyId="GRCh38") is False


async def test_owner_checks_a_range_itself(tmp_path):
    owners = {"north": owner(tmp_path, "2 100 C A . 1 1 0"), "south": owner(tmp_path, ranges=False)}
    fields = {"assembly": "GRCh37", "chromosome": "2", "start_below": 500, "end_below": 500}
    async with Node("memory://", agents=owners) as stranger, Node("memory://", name="beacon") as node:
        for sender, to, changes, cause in [
            (stranger, "north", {}, "not among the askers"),
            (node, "south", {}, "not enabled"),
            (node, "north", {"variant_type": "ALU"}, "type is unknown"),
            (node, "north", {"alternate": "?"}, "invalid bases"),
            (node, "north", {"end_below": 0}, "empty bracket"),
        ]:
            with pytest.raises(Refused, match=cause):
                await sender.request(AskRange(**fields | changes), AlleleAnswer, to=to, timeout_s=60)


async def test_range_that_is_not_understood_is_an_error(tmp_path):
    async with client_of({"north": owner(tmp_path, "2 100 C A . 1 1 0")}) as session:
        for start, end, more, cause in [
            (99, 99, {}, "range is empty"),
            ("99,99", "100,101", {}, "is empty"),
            ("500,600", "100,200", {}, "no variant fits"),
            ("1,2", 300, {}, "different numbers"),
            ("1,000,000", "2,000,000", {}, "one or two positions"),
            ("", 300, {}, "lacks start"),
            (243199373, 243199380, {}, "beyond the end"),
            (0, 300, {"variantType": "EFO:0030069"}, "variantType"),
            (0, 300, {"variantMaxLength": 0}, "above 0"),
            (0, 300, {"variantMinLength": 3, "variantMaxLength": 2}, "is above"),
            (0, 300, {"geneId": "TP53"}, "geneId"),
            (0, 300, {"referenceName": "chr99"}, "not a known chromosome"),
        ]:
            refusal = await query(session, start, end, **more)
            assert (refusal[:3], cause in refusal) == ("400", True), refusal


async def test_multi_base_variant_is_not_denied_in_either_spelling(tmp_path):
    lines = ("2 100 CAT GAC . 1 1 0", "2 200 AC GT . 1 0 0", "2 200 A G . 0 1 0")
    north = owner(tmp_path, *lines, "2 300 A G . 1 1 0", "2 301 C T . 0 1 1", ranges=False)
    async with client_of({"north": north}) as session:
        for start, reference, alternate, exists in [
            (99, "CAT", "GAC", True),
            (99, "C", "G", True),
            (101, "T", "C", True),
            (100, "A", "N", False),
            (199, "A", "G", True),  # One carrier comes from each line.
            (200, "C", "T", False),
            (199, "AC", "GT", False),
        ]:
            assert await get(session, start=start, referenceBases=reference, alternateBases=alternate) is exists
        refusal = await get(session, start=299, referenceBases="AC", alternateBases="GT")
        assert (refusal[:3], "each base separately" in refusal) == ("400", True)


async def test_range_refuses_bases_that_it_cannot_trim(tmp_path):
    async with client_of({"north": owner(tmp_path, "2 400 AT ACCT . 1 1 0")}) as session:
        for reference, alternate in [("", "ACCT"), ("N", "acct"), ("AT", ""), ("AT", "ANCT")]:
            bases = {"referenceBases": reference, "alternateBases": alternate}
            assert "Give both referenceBases" in str(await query(session, 0, 999, **bases))
            assert await query(session, 500, 999, **bases) is False
        for reference, alternate in [("AT", "AGGT"), ("AT", "GC"), ("A", "ANG"), ("AT", "GNC")]:
            assert await query(session, 0, 999, referenceBases=reference, alternateBases=alternate) is False
