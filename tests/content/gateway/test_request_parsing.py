"""What a request says: formats, parameters and paths."""

from __future__ import annotations

import pytest

from agentbus.content._cid import RAW, cid_of
from agentbus.content.gateway._request_parsing import GatewayRefusal, GatewayRequest, read_request

ROOT = cid_of(RAW, b"hello")
URL = f"/ipfs/{ROOT}"
CAR = "application/vnd.ipld.car"


def test_a_request_for_a_block_names_its_format_in_the_url_or_a_header() -> None:
    assert read_request(f"{URL}?format=raw") == GatewayRequest(root=ROOT)
    assert read_request(URL, "application/vnd.ipld.raw") == GatewayRequest(root=ROOT, location=f"{URL}?format=raw")
    assert read_request(f"{URL}?format=raw&filename=a%20b", CAR) == GatewayRequest(root=ROOT, filename="a b")


@pytest.mark.parametrize(
    ("query", "accept", "asked"),
    [
        ("", "", GatewayRequest(root=ROOT, car=True)),
        ("&dag-scope=block", "", GatewayRequest(root=ROOT, car=True, scope="block")),
        ("&entity-bytes=0:*", "", GatewayRequest(root=ROOT, car=True, scope="entity", span=(0, None))),
        ("&entity-bytes=-9:-1&dag-scope=all", "", GatewayRequest(root=ROOT, car=True, scope="entity", span=(-9, -1))),
        ("&car-dups=y&car-order=dfs&car-version=1", f"{CAR};dups=n", GatewayRequest(root=ROOT, car=True, dups=True)),
        ("", f"text/html, {CAR}; order=dfs; dups=y", GatewayRequest(root=ROOT, car=True, dups=True)),
    ],
)
def test_a_request_for_a_car_says_which_blocks(query: str, accept: str, asked: GatewayRequest) -> None:
    assert read_request(f"{URL}?format=car{query}", accept) == asked


def test_the_most_welcome_type_that_there_is_wins() -> None:
    accept = f"{CAR};order=other, {CAR};dups=y;q=0.5, application/vnd.ipld.raw;q=0.7, {CAR};version=2, {CAR};q=0"
    assert not read_request(URL, accept).car
    asked = read_request(f"{URL}/a%2Bb", f"{CAR};order=other, {CAR};dups=y;q=0.5")
    assert asked == GatewayRequest(
        root=ROOT, path=("a+b",), car=True, dups=True, location=f"{URL}/a%2Bb?format=car&car-dups=y"
    )


def test_a_path_is_decoded_name_by_name() -> None:
    assert read_request(f"{URL}//%C3%A4/b%20%3F/?format=car").path == ("ä", "b ?")
    assert read_request(f"{URL}/ä?format=car&filename=ä") == GatewayRequest(
        root=ROOT, path=("ä",), car=True, filename="ä"
    )
    assert read_request(f"{URL.replace('/ipfs/b', '/ipfs/B')}?format=raw").root == ROOT
    assert read_request("/ipfs/bafkqaaa?format=raw").root is None


@pytest.mark.parametrize(
    ("target", "accept", "status", "text"),
    [
        (URL, "", 400, "names no format. Ask for blocks with ?format=raw"),
        (URL, "text/html, */*;q=0.8", 400, "names no format"),
        (f"{URL}?format=", "", 400, "names no format"),
        (URL, "text/html", 406, "the type 'text/html' is not supported"),
        (URL, f"{CAR};version=2", 406, "the CAR variant in"),
        (f"{URL}?format=tar", "", 406, "the format 'tar' is not supported"),
        (
            f"{URL}?format=car&car-order=bfs",
            "",
            400,
            "a CAR with order='bfs' is not available. This gateway supports dfs and unk",
        ),
        (f"{URL}?format=car&dag-scope=some", "", 400, "dag-scope='some' is not supported. Write block, entity or all"),
        (
            f"{URL}?format=car&entity-bytes=1-2",
            "",
            400,
            "entity-bytes='1-2' is not a valid range. Write the first and the last byte",
        ),
        (f"{URL}?format=car&entity-bytes=*:2", "", 400, "entity-bytes='*:2'"),
        (f"{URL}/a?format=raw", "", 400, "cannot be requested by a path"),
        (f"{URL}/../b?format=car", "", 400, "'..' is not a valid name in a folder"),
        (f"{URL}/a%2F..%2Fb?format=car", "", 400, "'a/../b' is not a valid name"),
        (f"{URL}/%00?format=car", "", 400, "is not a valid name"),
        (f"{URL}/%FF?format=car", "", 400, "not valid Unicode"),
        (f"{URL[:-1]}?format=raw", "", 400, "Copy the whole address"),
        ("/ipfs/nonsense?format=raw", "", 400, "'nonsense' is not an IPFS address"),
        ("/ipfs/?format=raw", "", 404, "Content is at /ipfs/CID"),
        ("/ipns/example.org?format=raw", "", 404, "nothing is at '/ipns/example.org'"),
        ("/", "", 404, "Content is at /ipfs/CID"),
        ("http://[/ipfs", "", 400, "not a valid URL"),
        (f"{URL}?{'&'.join('abcdefghijklmnopqrstuvwxyz0123456789')}&a=1{'&b=2' * 40}", "", 400, "not a valid URL"),
    ],
)
def test_a_request_for_nothing_that_there_is_says_what_to_write(
    target: str, accept: str, status: int, text: str
) -> None:
    with pytest.raises(GatewayRefusal) as declined:
        read_request(target, accept)
    assert (declined.value.status, text in str(declined.value)) == (status, True), declined.value
