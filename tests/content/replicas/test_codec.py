"""Messages about copies: what comes back is what was sent, and nothing else is taken."""

from __future__ import annotations

import pytest

from agentbus.content.replicas._codec import (
    decode_ask,
    decode_report,
    decode_want,
    encode_ask,
    encode_report,
    encode_want,
)
from agentbus.content.replicas._model import PARTS, InventoryQuery, ReplicaRequest, ReplicaState, Report
from agentbus.errors import SchemaMismatch
from agentbus.wire.v1.content_pb2 import CopiesQuery, CopiesReport, CopiesRequest, WantedCopy

from .hall import item


def test_codec_reads_what_it_writes() -> None:
    assert decode_ask(encode_ask(InventoryQuery(7, (1, 1 << 63)), "s").SerializeToString()) == (7, "s", (1, 1 << 63))
    report = Report(8, "s", tuple(ReplicaState), tuple(range(PARTS)), 1 << 40)
    assert decode_report(encode_report(report).SerializeToString()) == report
    items = (item("x", "s", readers=("anna", "role:operator")), item("y", "s", 5))
    number, read = decode_want(encode_want(ReplicaRequest(9, "", items)).SerializeToString())
    assert (number, read) == (9, items)
    assert [one.key for one in read] == [one.key for one in items]


@pytest.mark.parametrize(
    "wire",
    [
        CopiesQuery(number=1),
        CopiesReport(store="s", kept=b"\x09"),
        CopiesReport(store="s", sums=[1, 2, 3]),
        CopiesRequest(copies=[WantedCopy(root=b"no address")]),
        CopiesRequest(copies=[WantedCopy(root=item("x", "s").root.to_bytes(), replicas=1_000_000)]),
        CopiesRequest(copies=[WantedCopy(root=item("x", "s").root.to_bytes(), readers=["anna\nbert"])]),
    ],
    ids=str,
)
def test_codec_refuses_what_no_node_sends(wire: CopiesQuery | CopiesReport | CopiesRequest) -> None:
    decode = {CopiesQuery: decode_ask, CopiesReport: decode_report, CopiesRequest: decode_want}[type(wire)]
    for payload in (wire.SerializeToString(), b"\xff"):
        with pytest.raises(SchemaMismatch):
            decode(payload)
