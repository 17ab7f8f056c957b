"""Provenance: who made an artifact, when, with which program and from which inputs.

The node that adds content records an `Origin` as an in-toto attestation in a DSSE envelope, which other tools can read
and verify. Reading a statement gives an `OriginClaim`, which is the origin together with its proof. `_lineage` links
claims by their inputs to find the sources of an artifact and everything that was made from it.
"""

__all__: list[str] = []
