"""The names of reference genomes (assemblies) and of their chromosomes. This module does no I/O.

Reference: NCBI's assembly GCF_000001405, whose versions 13 to 25 are GRCh37, and whose later versions are GRCh38.
"""

from __future__ import annotations

import re

_ALIASES = {
    "hg19": "grch37",
    "b37": "grch37",
    "hg38": "grch38",
    **{f"gcf_000001405.{version}": "grch37" if version <= 25 else "grch38" for version in range(13, 41)},
}
_NUCLEAR = (*map(str, range(1, 23)), "X", "Y")
_GRCH37_VERSIONS = (10, 11, 11, 11, 9, 11, 13, 10, 11, 10, 9, 11, 10, 8, 9, 9, 10, 9, 9, 10, 8, 10, 10, 9)
"""The version of each chromosome's RefSeq accession. In GRCh38, each version is higher by one."""
_PLINK = {"23": "X", "24": "Y", "25": "X", "26": "MT"}
"""The numbers that PLINK writes for human chromosomes. 25 is the pseudoautosomal part of X."""


def _accessions(newer: int) -> dict[str, str]:
    numbered = enumerate(zip(_NUCLEAR, _GRCH37_VERSIONS, strict=True), 1)
    return {f"NC_{number:06}.{version + newer}": name for number, (name, version) in numbered} | {"NC_012920.1": "MT"}


_ACCESSIONS = {"grch37": _accessions(0), "grch38": _accessions(1)}
_TABLES = {
    assembly: {name: name for name in accessions.values()}
    | {accession.partition(".")[0]: name for accession, name in accessions.items()}
    | accessions
    | _PLINK
    for assembly, accessions in _ACCESSIONS.items()
}


def assembly_key(name: str) -> str:
    """Return one spelling for the names of an assembly. A patch release such as ``GRCh37.p13`` moves no position."""
    key = re.sub(r"\.p\d+$", "", name.strip().lower())
    return _ALIASES.get(key, key)


def known_chromosomes(assembly: str) -> frozenset[str]:
    """Return the chromosomes of an assembly as `chromosome_key` spells them, or none if it has no table."""
    return frozenset(_TABLES.get(assembly_key(assembly), {}).values())


def assemblies_of(chromosome: str) -> list[str]:
    """Return the assemblies that have this RefSeq accession. Any other name belongs to no particular assembly."""
    return [assembly for assembly, accessions in _ACCESSIONS.items() if _plain(chromosome) in accessions]


def chromosome_key(chromosome: str, assembly: str) -> str:
    """Return one spelling for the names of a chromosome. Raises `ValueError` for an accession of another assembly."""
    name, key = _plain(chromosome), assembly_key(assembly)
    if key not in _TABLES:
        return name
    if name not in _TABLES[key] and (others := assemblies_of(name)):
        raise ValueError(
            f"the chromosome {chromosome} belongs to {others[0].replace('grch', 'GRCh')}, not to {assembly}"
        )
    return _TABLES[key].get(name, name)


def _plain(chromosome: str) -> str:
    name = chromosome.upper().removeprefix("REFSEQ:").removeprefix("CHR")
    return "MT" if name == "M" else name
