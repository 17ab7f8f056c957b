"""``python -m bench.beacon --vcf FILE --schemas FOLDER``: a beacon over three owners, against the pooled file.

The samples of the file are divided among three owners with ``least=1``. Each allele is asked by GET and by POST, and
once at the next position. All responses are validated with the JSON schemas of the Beacon v2 framework.

* The file of the published figure is ``1kg.vcf.gz`` from Debian's package python-pyvcf-examples (1000 Genomes Project).
* The schemas are the folder ``framework/json`` of github.com/ga4gh-beacon/beacon-v2, release 2.1.1.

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
from argparse import ArgumentParser
from collections import Counter
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import aiohttp
from jsonschema import Draft202012Validator
from referencing import Registry, Resource

from agentbus import Agent, Node
from agentbus.data import Beacon, GenomeOwner
from agentbus.observability import configure

OWNERS = 3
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
        owners[f"biobank{share}"] = GenomeOwner(path, assembly="GRCh37", askers=["beacon"], least=1)
    return owners


@cache
def schema_at(uri: str) -> Resource:
    return Resource.from_contents(json.loads(Path(unquote(uri.removeprefix("file://"))).read_text()))


def is_valid(body: Any, schemas: Path, kind: str) -> bool:
    schema = {"$ref": (schemas / "responses" / f"beacon{kind}Response.json").as_uri()}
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
        await fetch(session.get("/info"), "Info")
        for path in ("/g_variants", "/g_variants?requestedGranularity=count", "/individuals"):
            await fetch(session.get(path), "Error")
    met = equal == len(pooled) and not valid[False]
    print(
        f"{equal} of {len(pooled)} alleles equal the pooled file, in which {sum(pooled.values())} have carriers; "
        f"{valid[True]:,} of {valid.total():,} responses are valid | bar: equal; all valid | "
        f"{'met' if met else 'MISSED'}"
    )
    return met


def main() -> int:
    parser = ArgumentParser(description="Compare a beacon over three owners with the pooled file.")
    parser.add_argument("--vcf", type=Path, required=True, help="a VCF file with genotypes")
    parser.add_argument("--schemas", type=Path, required=True, help="the folder with the schemas of Beacon v2")
    arguments = parser.parse_args()
    configure(level="error")
    rows = read_rows(arguments.vcf)
    with tempfile.TemporaryDirectory() as folder:
        owners = owners_of(rows, Path(folder))
    return 0 if asyncio.run(measure(owners, pooled_answers(rows), arguments.schemas.resolve())) else 1


if __name__ == "__main__":
    sys.exit(main())
