"""The VCF reader, `GenomeOwner`, `Beacon`, and their commands."""

import asyncio
import gzip
import json
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from agentbus import Agent, Node, Refused, rpc
from agentbus.agents._agent import renew
from agentbus.cli import main
from agentbus.data import Beacon, GenomeOwner
from agentbus.data._codec import AlleleAnswer, AskAllele, DataOffer, DescribeData
from agentbus.data._vcf import Allele, read_vcf
from agentbus.errors import ConfigurationError
from agentbus.tables import BadInput
from harness.nats_server import NatsServer
from tests.cli.commands import end, line, running

ASKED = {"assemblyId": "GRCh37", "referenceName": "2", "start": 99, "referenceBases": "C", "alternateBases": "A"}


def vcf(*lines):
    """Return a file with these lines, each written as ``CHROM POS REF ALT GENOTYPE...``."""
    rows = [each.split() for each in lines]
    names = [f"s{number}" for number in range(len(rows[0]) - 4)]
    table = [["#CHROM", "POS", "ID", "REF", "ALT", "QUAL", "FILTER", "INFO", "FORMAT", *names]]
    table += [[*row[:2], ".", *row[2:4], ".", "PASS", ".", "GT:DP", *(f"{gt}:1" for gt in row[4:])] for row in rows]
    return "".join(["##fileformat=VCFv4.2\n", *("\t".join(row) + "\n" for row in table)]).encode()


def read_alleles(path, least, assembly=""):
    return read_vcf(path, least, assembly).common


def owner(folder, *lines, assembly="GRCh37", least=1):
    (folder / "cohort.vcf").write_bytes(vcf(*lines))
    return GenomeOwner(folder / "cohort.vcf", assembly=assembly, askers=["beacon"], least=least)


@asynccontextmanager
async def client_of(owners, to=None, timeout_s=60.0):
    beacon = Beacon(to or list(owners), port=0, timeout_s=timeout_s)
    async with Node("memory://", agents={**owners, "beacon": beacon}), aiohttp.ClientSession(beacon.url) as session:
        yield session


async def outcome(request):
    """Return the answer, or the status and the message of Beacon's error response."""
    async with request as response:
        body = await response.json()
    assert body["meta"]["returnedGranularity"] == "boolean"
    if response.status == 200:
        assert list(body["responseSummary"]) == ["exists"]
        return body["responseSummary"]["exists"]
    assert body["error"]["errorCode"] == response.status
    assert "responseSummary" not in body
    return f"{response.status} {body['error']['errorMessage']}"


async def get(session, **changes):
    params = {name: value for name, value in (ASKED | changes).items() if value is not None}
    return await outcome(session.get("/g_variants", params=params))


@pytest.mark.parametrize(
    "save",
    [
        bytes,
        gzip.compress,
        lambda content: gzip.compress(content[:70]) + gzip.compress(content[70:]) + gzip.compress(b""),
        lambda content: b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n") + b"\r\n",
    ],
    ids=["plain", "gzip", "bgzip", "windows"],
)
def test_the_reader_counts_samples_for_each_alternate_allele(tmp_path, save):
    content = vcf(
        "chr2 100 C A,T 0/1 1|2 ./.",
        "2 200 G A 1/1 0/0 .",  # One sample is one carrier, even with two copies.
        "2 200 G A 0/1 0/0 .",  # A repeated line adds no carrier.
        "2 300 att a,at 0/2 0/0 0/0",
        "2 300 AT A 0/0 ./1 0/0",  # The same deletion, written without the other allele
        "chrM 5 A G,<DEL>,* 1 1 2/3",
        "2 400 A . 0/0 0/0 0/0",
        "2 500 A C,G,T,AA,AC,AG,AT,CA,CC,CG 0/10 10/10 0/1",
    )
    (tmp_path / "cohort").write_bytes(save(content))
    assert read_alleles(tmp_path / "cohort", 2) == {
        Allele("2", 99, "C", "A"),
        Allele("2", 299, "AT", "A"),
        Allele("MT", 4, "A", "G"),
        Allele("2", 499, "A", "CG"),
    }


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "no header line"),
        (b"id,age\n1,2\n", "no header line"),
        (b"#CHROM\tPOS\tID\tREF\tALT\tQUAL\tFILTER\tINFO\n", "no samples"),
        (gzip.compress(vcf("2 100 C A 0/1"), mtime=0)[:-12], "cut off"),
        (vcf("2 100 C A 0/1 0/1", "2 101 C A 0/1"), "line 4: it has 10 columns"),
        (vcf("2 100 C A 0/1 0/1").replace(b"s1", b"s0"), "'s0' 2 times"),
        (b"##contig=<ID=chr1,length=248956422>\n" + vcf("2 100 C A 0/1"), "GRCh38, not of hg19"),
        (b"##contig=<ID=22,length=50818468>\n" + vcf("22 100 C A 0/1"), "GRCh38, not of hg19"),
        (b"##contig=<ID=1,length=247249719>\n" + vcf("1 100 C A 0/1"), "NCBI36, not of hg19"),
        (vcf("2 100 C A 0/1") * 2, "second header"),
        (vcf("CM000664.2 100 C A 1"), "belongs to GRCh38, not to hg19"),
        (vcf("2 1e2 C A 0/1"), "POS"),
        (vcf("2 100 C A 0/2"), "allele 2"),
        (vcf("2 100 C A C/A"), "genotype"),
        (vcf("2 100 C A 1").replace(b"GT:", b"DS:"), "no genotypes"),
        (vcf("NC_000002.12 100 C A 1"), "belongs to GRCh38, not to hg19"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_file_is_refused_with_its_cause(tmp_path, content, cause):
    (tmp_path / "cohort.vcf").write_bytes(content)
    with pytest.raises(BadInput, match=cause):
        read_alleles(tmp_path / "cohort.vcf", 1, "hg19")


def test_numbers_name_the_sex_chromosomes_only_in_human_assemblies(tmp_path):
    (path := tmp_path / "cohort.vcf").write_bytes(b"##contig=<ID=1,length=249250621>\n" + vcf("23 100 C A 1"))
    assert read_alleles(path, 1, "GRCh37") == {Allele("X", 99, "C", "A")}
    assert read_alleles(path, 1, "ARS-UCD1.2") == {Allele("23", 99, "C", "A")}


async def test_an_owner_needs_five_carriers_and_answers_only_its_askers(tmp_path):
    (tmp_path / "cohort.vcf").write_bytes(vcf("2 100 C A 1 1 1 1 1", "2 101 C A 1/1 1/1 1/1 1/1 0/0"))
    with pytest.raises(ConfigurationError, match="askers"):
        GenomeOwner(tmp_path / "cohort.vcf", assembly="GRCh37", askers=[])
    north = GenomeOwner(tmp_path / "cohort.vcf", assembly="GRCh37", askers=["beacon"])
    async with Node("memory://", name="north", agents=[north]) as stranger, Node("memory://", name="beacon") as node:
        for start, exists in [(99, True), (100, False), (101, False)]:
            asked = AskAllele(assembly="GRCh37", chromosome="2", start=start, reference="C", alternate="A")
            assert await node.request(asked, AlleleAnswer, to="north", timeout_s=60) == AlleleAnswer(exists=exists)
        offer = await stranger.request(DescribeData(), DataOffer, to="north", timeout_s=60)
        assert offer == DataOffer(kind="cohort", assembly="GRCh37")
        with pytest.raises(Refused, match="not among the askers"):
            await stranger.request(asked, AlleleAnswer, to="north", timeout_s=60)


async def test_the_beacon_answers_get_and_post_for_all_owners(tmp_path):
    owners = {"north": owner(tmp_path, "chr2 100 C A 0/1"), "south": owner(tmp_path, "2 500 G T,C 0/2")}
    async with client_of(owners) as session:
        assert [await get(session, start=start) for start in (98, 99, 100)] == [False, True, False]
        assert await get(session, referenceName="chr2", assemblyId="hg19", referenceBases="c", limit=10) is True
        assert await get(session, referenceName="3") is False
        south = ASKED | {"start": [499], "referenceBases": "G", "alternateBases": "C"}
        for parameters, exists in [(south, True), ({"g_variant": south}, True), (south | {"start": 500}, False)]:
            query = {"requestParameters": parameters, "filters": [], "requestedGranularity": "boolean"}
            body = {"meta": {"apiVersion": "2.0"}, "query": query | {"pagination": {"skip": 0}}}
            assert await outcome(session.post("/g_variants", json=body)) is exists
        async with session.get("/info") as response:
            assert (await response.json())["response"]["id"] == "org.example.beacon"


async def test_a_restarted_owner_does_not_read_its_file_again(tmp_path):
    north = owner(tmp_path, "2 100 C A 0/1")
    (tmp_path / "cohort.vcf").write_text("secret")
    renew(north)
    async with client_of({"north": north}) as session:
        assert await get(session) is True


async def test_other_questions_get_the_error_response(tmp_path):
    async with client_of({"north": owner(tmp_path, "2 100 C A 0/1")}) as session:
        for name, value in [
            ("assemblyId", "GRCh38"),
            ("assemblyId", None),
            ("start", "-1"),
            ("start", "90,110"),
            ("start", "9" * 30),
            ("start", "243199373"),
            ("end", "99"),
            ("filters", "NCIT:C20197"),
            ("alternateBases", "A,T"),
            ("referenceName", "refseq:NC_000002.12"),
            ("referenceName", "chr99"),
            ("requestedGranularity", "all"),
        ]:
            refusal = await get(session, **{name: value})
            assert (refusal[:3], name in refusal) == ("400", True), refusal
        odd = [{"start": True}, {"start": [1, 2]}, {"referenceName": "\ud800"}, {"requestedGranularity": {"a": 1}}]
        bodies = [json.dumps({"query": {"requestParameters": ASKED | each}}).encode() for each in odd]
        for body in (b"", b"{", b"[]", b"\xff", b'{"query": 1}', *bodies):
            assert (await outcome(session.post("/g_variants", data=body))).startswith("400")
        assert "twice" in await outcome(session.get("/g_variants", params=[*ASKED.items(), ("start", 5)]))
        assert (await outcome(session.get("/individuals"))).startswith("404")
        assert (await outcome(session.delete("/g_variants"))).startswith("405")


async def test_a_missing_owner_turns_no_into_an_error_but_does_not_delay_yes(tmp_path):
    class Silent(Agent):
        @rpc(DescribeData, DataOffer)
        async def offer(self, asked, ctx):
            return DataOffer(kind="cohort", assembly="GRCh37")

        @rpc(AskAllele, AlleleAnswer)
        async def answer(self, asked, ctx):
            await asyncio.Event().wait()

    async with client_of({"north": owner(tmp_path, "2 100 C A 0/1")}, to=["north", "south"]) as session:
        assert await get(session) is True
        refusal = await get(session, start=5)
        assert (refusal[:3], "south" in refusal) == ("503", True)
    async with client_of({"north": owner(tmp_path, "2 100 C A 0/1"), "south": Silent()}, timeout_s=3600) as session:
        assert await get(session) is True
    async with client_of({"south": Silent()}, timeout_s=0.01) as session:
        assert (await get(session)).startswith("503")


async def test_a_no_is_refused_unless_the_owner_confirms_that_it_has_understood():
    class Unsure(Agent):
        @rpc(DescribeData, DataOffer)
        async def offer(self, asked, ctx):
            return DataOffer(kind="cohort", assembly="GRCh37")

        @rpc(AskAllele, AlleleAnswer)
        async def answer(self, asked, ctx):
            return AlleleAnswer(exists=False)

    async with client_of({"south": Unsure()}) as session:
        assert (await get(session, alternateBases="N")).startswith("503")


async def test_the_example_requests_of_the_specification_get_the_answer_or_an_error(tmp_path):
    examples = json.loads(Path(__file__).with_name("beacon_requests.json").read_text())["examples"]
    answered = {f"Beacon Sequence Queries: Beacon {kind}" for kind in ("v2 GET", "v2 POST", "v1")}
    ranges = {"Beacon Range Queries: Beacon v2 GET"}  # The owner has not enabled them.
    ranges |= {f"Beacon Bracket Queries: Beacon {kind}" for kind in ("v2 POST", "v1")}
    assert answered < {each["name"] for each in examples}
    for line_, exists in [("chr17 7577121 G A 0/1", True), ("chr17 7577121 G C 0/1", False)]:
        async with client_of({"north": owner(tmp_path, line_, assembly="GRCh38")}) as session:
            for name, text in (each.values() for each in examples):
                request = (
                    session.get(f"/g_variants{text}") if text[0] == "?" else session.post("/g_variants", data=text)
                )
                found = await outcome(request)
                status = "503" if name in ranges else "400"
                assert found is exists if name in answered else found.startswith(status), (name, found)


async def test_the_seven_mandatory_endpoints_lead_to_the_variants(tmp_path):
    async with client_of({"north": owner(tmp_path, "2 100 C A 0/1")}) as session:
        pages = {}
        for path in ("/", "/info", "/service-info", "/configuration", "/entry_types", "/map", "/filtering_terms"):
            async with session.get(path, raise_for_status=True) as response:
                pages[path] = await response.json()
        root = pages["/map"]["response"]["endpointSets"]["genomicVariant"]["rootUrl"]
        assert root == str(response.url.with_path("/g_variants"))
        assert pages["/configuration"]["response"]["entryTypes"] == pages["/entry_types"]["response"]["entryTypes"]
        assert pages["/service-info"]["type"]["artifact"] == "beacon"
        assert pages["/filtering_terms"]["response"] == {"filteringTerms": []}
        assert await get(session, requestedGranularity="count") is True


async def test_chromosomes_are_resolved_and_an_unknown_name_is_an_error(tmp_path):
    lines = vcf("chrM 100 C A 1 1", "NC_000023.10 100 C A 1 1", "GL000220.1 100 C A 1 1", "GL000221.1 100 C A 1 0")
    (tmp_path / "human.vcf").write_bytes(b"##contig=<ID=GL000192.1,length=547496>\n" + lines)
    human = GenomeOwner(tmp_path / "human.vcf", assembly="GRCh37", askers=["beacon"], least=2)
    cow = owner(tmp_path, "29 100 C A 1 1", "28 100 C A 1 0", assembly="ARS-UCD1.2", least=2)
    async with client_of({"human": human, "cow": cow}) as session:
        for name in ("NC_012920.1", "M", "refseq:NC_000023.10", "NC_000023", "chrX", "23", "GL000220.1"):
            assert await get(session, referenceName=name) is True, name
        assert await get(session, referenceName="NC_012920.1", assemblyId=None) is True
        assert await get(session, referenceName="X", assemblyId="GCF_000001405.25") is True
        assert await get(session, referenceName="GL000192.1") is await get(session, referenceName="Y") is False
        for name in ("29", "chrom2", "NC_000002.99", "GL000221.1"):  # The last name would reveal a rare allele.
            assert "400 referenceName=" in await get(session, referenceName=name)
        cows = [await get(session, referenceName=name, assemblyId="ARS-UCD1.2") for name in ("chr29", "28", "MT")]
        assert (cows[:2], cows[2][:3]) == ([True, False], "400")


@pytest.mark.parametrize("name", ["CM000664.2", "chr02"])
async def test_a_file_may_have_genbank_names_or_leading_zeros(tmp_path, name):
    async with client_of({"north": owner(tmp_path, f"{name} 100 C A 1", assembly="GCA_000001405.15")}) as session:
        assert await get(session, assemblyId="GRCh38") is True


async def test_a_file_with_only_unknown_names_denies_no_chromosome(tmp_path):
    owners = {"north": owner(tmp_path, "chromosome_2 100 C A 1"), "south": owner(tmp_path, "2 200 C A 1")}
    async with client_of(owners) as session:
        refusal = await get(session)
        assert (refusal[:3], "north (its files have other chromosome names)" in refusal) == ("503", True)
        assert await get(session, start=199) is True
        assert await get(session, referenceName="chromosome_2") is True


async def test_n_matches_each_allele_that_has_enough_carriers(tmp_path):
    lines = ("2 100 C A 1 1 0", "2 200 C A,G,T 1 2 3", "2 300 CAT CGT 1 1 0", "2 400 A ACGT 1 1 0", "2 500 ATG A 1 1 0")
    async with client_of({"north": owner(tmp_path, *lines, least=2)}) as session:
        for start, reference, alternate, exists in [
            (99, "N", "A", True),
            (99, "C", "n", True),
            (99, "G", "N", False),
            (99, "C", "NN", False),
            (199, "C", "N", False),  # Three rare alleles do not add up.
            (299, "NAN", "CNT", True),
            (299, "CAN", "GNT", False),
            (399, "A", "ANNT", True),
            (399, "A", "ANNA", False),
            (499, "NNN", "N", True),
        ]:
            assert await get(session, start=start, referenceBases=reference, alternateBases=alternate) is exists


async def test_only_the_owners_of_the_requested_assembly_decide(tmp_path):
    owners = {"north": owner(tmp_path, "2 100 C A 1"), "south": owner(tmp_path, "2 200 C A 1", assembly="hg38")}
    beacon = Beacon(list(owners), port=0, timeout_s=60)
    async with (
        Node("memory://", agents={**owners, "beacon": beacon}) as node,
        aiohttp.ClientSession(beacon.url) as http,
    ):
        assert [await get(http, start=start) for start in (199, 99)] == [False, True]
        assert [await get(http, start=start, assemblyId="GRCh38") for start in (199, 99)] == [True, False]
        assert "GRCh37 and hg38" in await get(http, assemblyId="mm10")
        await node.remove("south")
        assert await get(http, start=199) is False
        assert (await get(http, assemblyId="GRCh38")).startswith("503")
        await node.add(owner(tmp_path, "2 200 C A 1"), name="south")
        assert await get(http, start=199) is True


@pytest.mark.slow
async def test_the_commands_serve_a_cohort(tmp_path):
    (cohort := tmp_path / "cohort.vcf.gz").write_bytes(gzip.compress(vcf("2 100 C A 0/1 0/1")))
    (other := tmp_path / "other.vcf").write_bytes(vcf("3 100 C A 0/1 0/1"))
    serve = ["data", "serve", str(cohort), str(other), "--cache", str(tmp_path / "cache")]
    serve += ["--assembly", "GRCh37", "--least", "2", "--ranges", "--name", "north"]
    assert main([*serve, "--url", "memory://"]) == 2  # --asker is missing.
    (tmp_path / "nats").mkdir()
    server = NatsServer(tmp_path / "nats")
    server.start()
    link = ("--url", server.url, "--json")
    try:
        async with (
            running(*serve, "--asker", "beacon", *link) as north,
            running("data", "beacon", "--to", "north", "--port", "0", "--timeout", "60", *link) as beacon,
        ):
            await line(north.stdout)
            url = json.loads(await line(beacon.stdout))["url"]
            assert url.startswith("http://127.0.0.1:")
            async with aiohttp.ClientSession(url) as session:
                assert await get(session) is await get(session, referenceName="3") is True
                assert await get(session, start=0, end=500) is True
            assert len(list((tmp_path / "cache").iterdir())) == 2
            assert (await end(beacon, signal.SIGTERM)).status == 0
    finally:
        server.stop(kill=True)
