"""A cohort of several VCF files, and its cache."""

import gzip
import os
import struct
import zlib

import pytest

from agentbus.data import GenomeOwner
from agentbus.data._cohort import Cohort
from agentbus.data._vcf import Allele
from agentbus.errors import ConfigurationError
from agentbus.tables import BadInput
from agentbus.testing import Simulation

from .test_beacon import vcf


def block(data):
    packed = zlib.compress(data, wbits=-15)
    head = struct.pack("<4BI2BH2B2H", 31, 139, 8, 4, 0, 0, 255, 6, 66, 67, 2, len(packed) + 25)
    return head + packed + struct.pack("<2I", zlib.crc32(data), len(data))


def test_a_file_of_bgzip_needs_its_end_of_file_block(tmp_path):
    (path := tmp_path / "cohort.vcf.gz").write_bytes(block(vcf("2 100 C A 1")) + block(b""))
    assert Cohort([path], 1, "GRCh37", tmp_path).alleles == [Allele("2", 99, "C", "A")]
    path.write_bytes(block(vcf("2 100 C A 1")))
    with pytest.raises(BadInput, match="cut off"):
        Cohort([path], 1, "GRCh37", tmp_path)


def test_samples_whose_names_are_not_utf_8_are_refused(tmp_path):
    (path := tmp_path / "cohort.vcf").write_bytes(vcf("2 100 C A 1").replace(b"s0", "Müller".encode("cp1252")))
    with pytest.raises(BadInput, match=r"line \d is not valid text in UTF-8"):
        Cohort([path], 1, "GRCh37", tmp_path)


def test_samples_are_counted_by_name_across_files_with_and_without_the_cache(tmp_path):
    files = [tmp_path / name for name in ("one.vcf", "two.vcf.gz")]
    files[0].write_bytes(vcf("1 100 C A 1 0", "1 200 C A 1 0", "1 300 C A 1 1"))
    swapped = vcf("chr1 100 C A 0 1", "chr1 200 C A 1 0", "chr2 100 C A 1 1").replace(b"s0\ts1", b"s1\ts0")
    files[1].write_bytes(gzip.compress(swapped))
    for cached in (0, 2):
        cohort = Cohort(files, 2, "mm10", tmp_path / "cache")
        assert [allele[:2] for allele in cohort.alleles] == [("1", 199), ("1", 299), ("2", 99)]
        assert (cohort.cached, cohort.chromosomes) == (cached, {"1", "2"})
    assert [each.stat().st_mode & 0o777 for each in (tmp_path / "cache").iterdir()] == [0o600] * 2


def test_the_cache_depends_on_the_file_the_minimum_and_the_assembly(tmp_path):
    def read(least=1, assembly="GRCh37"):
        cohort = Cohort([path], least, assembly, tmp_path / "cache")
        return cohort.cached, [allele[:2] for allele in cohort.alleles]

    (path := tmp_path / "cohort.vcf").write_bytes(vcf("23 100 C A 1"))
    assert [read(), read(assembly="hg19")] == [(0, [("X", 99)]), (1, [("X", 99)])]
    assert [read(least=2), read(assembly="mm10")] == [(0, []), (0, [("23", 99)])]
    before = path.stat()
    path.write_bytes(vcf("23 200 C A 1"))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert read() == (0, [("X", 199)])
    for each in (tmp_path / "cache").iterdir():
        each.write_bytes(each.read_bytes()[:-9])
    assert [read(), read()] == [(0, [("X", 199)]), (1, [("X", 199)])]


def test_a_cache_that_cannot_be_written_only_warns(tmp_path):
    (path := tmp_path / "cohort.vcf").write_bytes(vcf("2 100 C A 1"))
    cohort = Cohort([path], 1, "GRCh37", path / "cache")
    assert (len(cohort.alleles), "cannot write the cache" in cohort.warnings[0]) == (1, True)
    with pytest.raises(ConfigurationError, match="list of paths"):
        GenomeOwner([], assembly="GRCh37", askers=["beacon"])


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"##contig=<ID=2,length=101>\n" + vcf("2 100 C A 1"), "1 of the ##contig lines have a length that"),
        (vcf("2 243199373 C A 1", "2 243199374 C A 1"), "1 of the positions are beyond the end"),
        (vcf("2 100 I D 1", "2 101 C R 1", "2 102 C <INS>,*,C]3:5] 1/2/3"), "2 of the alleles have letters"),
        (vcf("2 100 C A 0/1")[:-5], "not cut off"),
        (vcf("two 100 C A 1"), "no records for any chromosome of GRCh37"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_sign_of_misreading_causes_a_warning_with_and_without_the_cache(tmp_path, content, cause):
    (path := tmp_path / "cohort.vcf").write_bytes(content)
    for cached in (0, 1):
        cohort = Cohort([path], 1, "GRCh37", tmp_path / "cache")
        assert (cohort.cached, [cause in warning for warning in cohort.warnings]) == (cached, [True])


@pytest.mark.parametrize(
    ("assembly", "warning"), [("hg19", "chromosomes 21, 22, X, Y, MT, so"), ("GRCh83", "not GRCh37")]
)
def test_an_owner_logs_what_its_cohort_has_and_lacks(tmp_path, assembly, warning):
    (path := tmp_path / "cohort.vcf").write_bytes(vcf(*(f"{number} 100 C A 1 0" for number in range(1, 21))))

    async def scenario(sim):
        await sim.node("north", agents=[GenomeOwner(path, assembly=assembly, askers=["beacon"], least=1)])

    simulation = Simulation(seed=1)
    simulation.run(scenario)
    (summary,) = [entry for entry in simulation.logs if entry["event"] == "the cohort was read"]
    assert (summary["samples"], summary["alleles"]) == (2, 20)
    assert any(warning in entry["event"] for entry in simulation.logs)
