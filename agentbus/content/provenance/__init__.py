"""Where an artifact comes from: who made it, when, with which program and from which inputs.

Whoever adds content states its origin (`Origin`). The statement is an attestation of in-toto in an envelope of DSSE, so
that other tools can read and verify it (`stated`). A reader gets a `Claim`: the origin, and what proves it. Claims are
linked by the addresses of inputs, which gives the tree of an artifact's sources and that of everything made from it
(`lineage`).
"""

__all__: list[str] = []
