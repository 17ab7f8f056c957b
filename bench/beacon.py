"""``python -m bench.beacon --vcf FILE --schemas FOLDER``: a beacon over three owners, against the pooled file.

The samples of the file are divided among three owners with ``least=1``. Each allele is asked by GET and by POST, and
once at the next position. All responses are validated with the JSON schemas of the Beacon v2 framework.

* The file of the published figure is ``1kg.vcf.gz`` from Debian's package python-pyvcf-examples (1000 Genomes Project).
* The schemas are the folder ``framework/json`` of github.com/ga4gh-beacon/beacon-v2, release 2.1.1.

``python -m bench.beacon --start`` compares the first and the second start of an owner. Its generated file has 100,000
lines and 500 samples, and most of its alleles are rare, as in real cohorts.

The exit status is 1 if a bar is missed.
"""

# jsonschema and referencing are only partly annotated.
# pyright: basic

from __future__ import annotations

import asyncio
import gzip
import json
import re
import sys
import tempfile
import time
from argparse import ArgumentParser
from collections import Counter
from functools import cache
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import unquote

import aiohttp
from jsonschema import Draft202012Validator
from referencing import Registry, Resource

from agentbus import Agent, Node
from agentbus.data import Beacon, GenomeOwner
from agentbus.observability import configure

OWNERS = 3
PAGES = {
    "/": "Info",
    "/info": "Info",
    "/service-info": "ServiceInfo",
    "/configuration": "Configuration",
    "/entry_types": "EntryTypes",
    "/map": "Map",
    "/filtering_terms": "FilteringTerms",
}
LINES, SAMPLES = 100_000, 500
Allele = tuple[str, int, str, str]


def read_rows(path: Path) -> list[list[str]]:
    """Return the header and the lines of a VCF file."""
    content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    return [line.split("\t") for line in content.decode().splitlines() if line and not line.startswith("##")]


def pooled_answers(rows: list[list[str]]) -> dict[Allele, bool]:
    """Compute the reference, without the reader of agentbus."""
    answers: dict[Allele, bool] = {}
    for row in rows[1:]:
        called = {call for cell in row[9:] for call in re.split("[/|]", cell.partition(":")[0])}
        for number, alternate in enumerate(row[4].split(","), 1):
            answers[row[0], int(row[1]) - 1, row[3], alternate] = str(number) in called
    return answers


def owners_of(rows: list[list[str]], folder: Path) -> dict[str, Agent]:
    owners: dict[str, Agent] = {}
    for share in range(OWNERS):
        path = folder / f"{share}.vcf"
        path.write_text("".join("\t".join(row[:9] + row[9 + share :: OWNERS]) + "\n" for row in rows))
        owners[f"biobank{share}"] = GenomeOwner(path, assembly="GRCh37", askers=["beacon"], least=1, cache=folder)
    return owners


@cache
def schema_at(uri: str) -> Resource:
    return Resource.from_contents(json.loads(Path(unquote(uri.removeprefix("file://"))).read_text()))


def is_valid(body: Any, schemas: Path, kind: str) -> bool:
    name = "ga4gh-service-info-1-0-0-schema" if kind == "ServiceInfo" else f"beacon{kind}Response"
    schema = {"$ref": (schemas / "responses" / f"{name}.json").as_uri()}
    return Draft202012Validator(schema, registry=Registry(retrieve=schema_at)).is_valid(body)  # pyright: ignore[reportCallIssue]


async def measure(owners: dict[str, Agent], pooled: dict[Allele, bool], schemas: Path) -> bool:
    beacon, valid, equal = Beacon(list(owners), port=0, timeout_s=60), Counter[bool](), 0
    async with Node("memory://", agents={**owners, "beacon": beacon}), aiohttp.ClientSession(beacon.url) as session:

        async def fetch(request: Any, kind: str = "Boolean") -> bool | None:
            async with request as response:
                body = await response.json()
            valid[is_valid(body, schemas, kind)] += 1
            return body.get("responseSummary", {}).get("exists")

        for (name, start, reference, alternate), expected in pooled.items():
            asked = {"assemblyId": "GRCh37", "referenceName": name, "start": start}
            asked |= {"referenceBases": reference, "alternateBases": alternate}
            parameters = asked | {"referenceName": f"chr{name.removeprefix('chr')}", "start": [start]}
            body = {"meta": {"apiVersion": "2.0"}, "query": {"requestParameters": parameters}}
            answers = [
                await fetch(session.get("/g_variants", params=asked)),
                await fetch(session.post("/g_variants", json=body)),
                await fetch(session.get("/g_variants", params=asked | {"start": start + 1})),
            ]
            equal += answers == [expected, expected, pooled.get((name, start + 1, reference, alternate), False)]
        for path, kind in PAGES.items():
            await fetch(session.get(path), kind)
        for path in ("/g_variants", "/g_variants?requestedGranularity=all", "/individuals"):
            await fetch(session.get(path), "Error")
    met = equal == len(pooled) and not valid[False]
    print(
        f"{equal} of {len(pooled)} alleles equal the pooled file, in which {sum(pooled.values())} have carriers; "
        f"{valid[True]:,} of {valid.total():,} responses are valid | bar: equal; all valid | "
        f"{'met' if met else 'MISSED'}"
    )
    return met


def write_cohort(path: Path) -> None:
    rng = Random(1)
    with path.open("w") as file:
        print("#CHROM\tPOS\tID\tREF\tALT\tQUAL\tFILTER\tINFO\tFORMAT", *range(SAMPLES), sep="\t", file=file)
        for line in range(LINES):
            genotypes = ["0|0"] * SAMPLES
            for sample in rng.sample(range(SAMPLES), min(SAMPLES, int(rng.paretovariate(0.6)))):
                genotypes[sample] = "0|1"
            file.write(f"1\t{1000 + 30 * line}\t.\tA\tG\t.\tPASS\t.\tGT\t" + "\t".join(genotypes) + "\n")


async def measure_starts(folder: Path) -> bool:
    write_cohort(folder / "cohort.vcf")

    async def start() -> float:
        began = time.perf_counter()
        owner = GenomeOwner(folder / "cohort.vcf", assembly="GRCh37", askers=["beacon"], cache=folder / "cache")
        async with Node("memory://", name="north", agents=[owner]):
            return time.perf_counter() - began

    first_s, second_s = await start(), await start()
    met = second_s <= 0.2 * first_s
    print(
        f"second start with {LINES:,} lines and {SAMPLES} samples: {second_s:.2f} s, {second_s / first_s:.3f}x the "
        f"first start of {first_s:.1f} s | bar: <= 0.2x | {'met' if met else 'MISSED'}"
    )
    return met


def main() -> int:
    parser = ArgumentParser(description="Compare a beacon over three owners with the pooled file.")
    parser.add_argument("--vcf", type=Path, help="a VCF file with genotypes")
    parser.add_argument("--schemas", type=Path, help="the folder with the schemas of Beacon v2")
    parser.add_argument("--start", action="store_true", help="measure the second start of an owner instead")
    arguments = parser.parse_args()
    configure(level="error")
    if arguments.start:
        with tempfile.TemporaryDirectory() as folder:
            return 0 if asyncio.run(measure_starts(Path(folder))) else 1
    if not (arguments.vcf and arguments.schemas):
        parser.error("give --vcf and --schemas, or --start")
    rows = read_rows(arguments.vcf)
    with tempfile.TemporaryDirectory() as folder:
        owners = owners_of(rows, Path(folder))
    return 0 if asyncio.run(measure(owners, pooled_answers(rows), arguments.schemas.resolve())) else 1


if __name__ == "__main__":
    sys.exit(main())
