"""``python -m bench.beacon_ranges FILE``: a beacon's range and bracket queries, against pysam.

It needs ``pip install pysam``. The file of the published figure is ``1kg.vcf.gz`` from Debian's package
python-pyvcf-examples (1000 Genomes Project). pysam finds the records through a tabix index, and parses their genotypes.
It does not trim or split alleles, so normalize a file with multi-base variants first.

Each query starts near a record and has a width of 1 to 10,000 bases, so that both answers are frequent and many queries
end at the edge of a record. The exit status is 1 if an answer differs.
"""

# pysam is not among the development packages.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import asyncio
import gzip
import sys
import tempfile
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import aiohttp

from agentbus import Node
from agentbus.data import Beacon, GenomeOwner
from agentbus.observability import configure

QUERIES = 500


def indexed(path: Path, folder: Path) -> Any:
    """Open a copy of the file with pysam."""
    import pysam

    pysam.set_verbosity(0)
    copy = folder / "copy.vcf"
    copy.write_bytes(gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes())
    return pysam.VariantFile(pysam.tabix_index(str(copy), preset="vcf"))


def most_carriers(record: Any) -> int:
    """Count the carriers of the commonest allele. The allele ``*`` only refers to the variant of another record."""
    carriers = Counter(allele for sample in record.samples.values() for allele in set(sample["GT"]) if allele)
    return max((count for allele, count in carriers.items() if record.alleles[allele] != "*"), default=0)


def queries(file: Any, kind: str, least: int) -> Iterator[tuple[dict[str, str | int], bool]]:
    """Yield the parameters of each query, with the answer of pysam."""
    rng = Random(1)
    places = [(record.contig, record.start, record.stop) for record in file.fetch()]

    def near(position: int) -> range:
        width = int(10 ** rng.uniform(0, 4))
        start = max(0, position + rng.randint(-2 * width, width))
        return range(start, start + width)

    for contig, start, stop in rng.choices(places, k=QUERIES):
        starts = near(start)
        records = file.fetch(contig, starts.start, starts.stop)
        parameters: dict[str, str | int] = {"referenceName": contig, "start": starts.start, "end": starts.stop}
        if kind == "bracket":
            while (ends := near(stop))[-1] <= starts.start:
                pass  # The beacon refuses brackets in which no end is above a start.
            records = (record for record in records if record.start in starts and record.stop in ends)
            parameters |= {"start": f"{starts.start},{starts.stop}", "end": f"{ends.start},{ends.stop}"}
        yield parameters, any(most_carriers(record) >= least for record in records)


async def measure(path: Path, file: Any, assembly: str, least: int, cache: Path) -> bool:
    owner = GenomeOwner(path, assembly=assembly, askers=["beacon"], least=least, ranges=True, cache=cache)
    beacon, met = Beacon("north", port=0, timeout_s=60), True
    async with Node("memory://", agents={"north": owner, "beacon": beacon}), aiohttp.ClientSession(beacon.url) as http:
        for kind in ("range", "bracket"):
            equal = positive = 0
            for parameters, expected in queries(file, kind, least):
                async with http.get("/g_variants", params=parameters | {"assemblyId": assembly}) as response:
                    equal += (await response.json()).get("responseSummary") == {"exists": expected}
                positive += expected
            met &= equal == QUERIES
            print(
                f"least {least}: {equal} of {QUERIES} {kind} queries equal pysam, which answers {positive} with yes | "
                f"bar: all | {'met' if equal == QUERIES else 'MISSED'}"
            )
    return met


def main() -> int:
    parser = ArgumentParser(description="Compare a beacon's range and bracket queries with pysam.")
    parser.add_argument("file", type=Path, help="a sorted VCF file with genotypes")
    parser.add_argument("--assembly", default="GRCh37", help="the file's reference genome (default: GRCh37)")
    arguments = parser.parse_args()
    configure(level="error")
    with tempfile.TemporaryDirectory() as folder, indexed(arguments.file, Path(folder)) as file:
        met = [asyncio.run(measure(arguments.file, file, arguments.assembly, least, Path(folder))) for least in (1, 5)]
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
