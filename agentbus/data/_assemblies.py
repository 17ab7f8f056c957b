"""The names of reference genomes (assemblies) and of their chromosomes. This module does no I/O.

Reference: NCBI's assembly GCF_000001405, whose versions 13 to 25 are GRCh37, and whose later versions are GRCh38.
GenBank has the same assemblies as GCA_000001405, where GRCh38 starts with version 15.
"""

from __future__ import annotations

import re

_ALIASES = {
    "hg19": "grch37",
    "b37": "grch37",
    "hs37d5": "grch37",
    "hg38": "grch38",
    **{f"gca_000001405.{version}": "grch37" if version <= 14 else "grch38" for version in range(1, 30)},
    **{f"gcf_000001405.{version}": "grch37" if version <= 25 else "grch38" for version in range(13, 41)},
}
_NUCLEAR = (*map(str, range(1, 23)), "X", "Y")
_GRCH37_VERSIONS = (10, 11, 11, 11, 9, 11, 13, 10, 11, 10, 9, 11, 10, 8, 9, 9, 10, 9, 9, 10, 8, 10, 10, 9)
"""The version of each chromosome's RefSeq accession. In GRCh38, each version is higher by one."""
_LENGTHS = {
    "GRCh37": "249250621 243199373 198022430 191154276 180915260 171115067 159138663 146364022 141213431 135534747 "
    "135006516 133851895 115169878 107349540 102531392 90354753 81195210 78077248 59128983 63025520 48129895 51304566 "
    "155270560 59373566",
    "GRCh38": "248956422 242193529 198295559 190214555 181538259 170805979 159345973 145138636 138394717 133797422 "
    "135086622 133275309 114364328 107043718 101991189 90338345 83257441 80373285 58617616 64444167 46709983 50818468 "
    "156040895 57227415",
}
"""The lengths of the nuclear chromosomes. The mitochondrial sequence varies within one assembly."""
_LENGTH_OF = {
    (assembly.lower(), name): int(length)
    for assembly, lengths in _LENGTHS.items()
    for name, length in zip(_NUCLEAR, lengths.split(), strict=True)
}
_ASSEMBLY_OF = {(name, length): assembly.replace("grch", "GRCh") for (assembly, name), length in _LENGTH_OF.items()} | {
    ("1", 247249719): "NCBI36",
    ("1", 248387328): "T2T-CHM13",
}
_PLINK = {"23": "X", "24": "Y", "25": "X", "26": "MT"}
"""The numbers that PLINK writes for human chromosomes. 25 is the pseudoautosomal part of X."""


def _accessions(newer: int) -> dict[str, str]:
    numbered = enumerate(zip(_NUCLEAR, _GRCH37_VERSIONS, strict=True), 1)
    refseq = {f"NC_{number:06}.{version + newer}": name for number, (name, version) in numbered}
    genbank = {f"CM{number:06}.{1 + newer}": name for number, name in enumerate(_NUCLEAR, 663)}
    return refseq | genbank | {"NC_012920.1": "MT", "J01415.2": "MT"}


_ACCESSIONS = {"grch37": _accessions(0), "grch38": _accessions(1)}
_TABLES = {
    assembly: {name: name for name in accessions.values()}
    | {accession.partition(".")[0]: name for accession, name in accessions.items()}
    | accessions
    | {f"0{number}": str(number) for number in range(1, 10)}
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


def chromosome_length(chromosome: str, assembly: str) -> int | None:
    """Return the number of bases of a `chromosome_key`, if the assembly's table has it."""
    return _LENGTH_OF.get((assembly_key(assembly), chromosome))


def assembly_with_length(chromosome: str, length: int) -> str | None:
    """Return the human assembly in which a `chromosome_key` has this length."""
    return _ASSEMBLY_OF.get((chromosome, length))


def assemblies_of(chromosome: str) -> list[str]:
    """Return the assemblies that have this RefSeq or GenBank accession. Other names belong to no assembly."""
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
