"""Archives name each block in the CID version of the link that leads to it."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

from agentbus.content._car import frame, read_car, write_header
from agentbus.content._cid import BASE58, DAG_PB, Cid, CidV0, cid_of
from agentbus.content._dag_pb import DagLink, DagNode, NodeKind, encode_node
from agentbus.content.gateway._path_resolution import PublicBlocks
from agentbus.content.gateway._request_parsing import read_request
from agentbus.content.gateway._response import answer
from tests.cli.test_content import Shell

from .shelf import add, open_store

FILE = encode_node(DagNode(NodeKind.FILE, data=b"hello", size=5))
NEW = cid_of(DAG_PB, FILE)
OLD = CidV0(*NEW)


def link(name: bytes, cid: Cid) -> bytes:
    fields = b"\x0a%c%b\x12%c%b" % (len(cid.as_written()), cid.as_written(), len(name), name)
    return b"\x12%c%b" % (len(fields), fields)


FOLDER = link(b"new", NEW) + link(b"old", OLD) + b"\x0a\x02\x08\x01"
ROOT = CidV0(*cid_of(DAG_PB, FOLDER))
CAR = write_header([ROOT]) + frame(ROOT, FOLDER) + frame(NEW, FILE) + frame(OLD, FILE)


def base58(cid: Cid) -> str:
    number, text = int.from_bytes(cid.as_written()), ""
    while number:
        number, digit = divmod(number, 58)
        text = BASE58[digit] + text
    return text


def lengths(car: bytes) -> list[int]:
    """Of the root's address and of each block's address: 34 bytes in version 0, 36 in version 1."""
    roots, blocks = read_car(BytesIO(car))
    return [len(cid.as_written()) for cid in (*roots, *(cid for cid, _ in blocks))]


def test_the_gateway_keeps_the_versions_of_the_request_and_the_links(tmp_path: Path) -> None:
    def build(write):
        write(NEW, FILE)
        write(ROOT, FOLDER)
        return DagLink("", 0, ROOT)

    store = open_store(tmp_path)
    add(store, build)
    paths = (base58(ROOT), str(ROOT), f"{ROOT}/old")
    answers = [answer(PublicBlocks(store, "default"), read_request(f"/ipfs/{path}?format=car")) for path in paths]
    found = [lengths(b"".join(each.body)) for each in answers]
    store.close()
    assert found == [[34, 34, 36, 34], [36, 36, 36, 34], [34, 36, 34]]
    assert len({each.etag for each in answers}) == 3


async def test_an_imported_archive_is_exported_unchanged(tmp_path: Path) -> None:
    shell = Shell(tmp_path)
    (tmp_path / "in.car").write_bytes(CAR)
    assert await shell.told("import", "in.car") == str(ROOT)
    await shell.told("export", base58(ROOT), "-o", "out.car")
    assert (tmp_path / "out.car").read_bytes() == CAR
