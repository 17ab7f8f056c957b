"""Addresses are read as people have them, and written in one form."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus.content._cid import DAG_PB, MAX_BLOCK, RAW, Cid, cid_of, parse_path, verify
from agentbus.errors import ContentInvalid

HELLO = cid_of(RAW, b"hello world\n")
TEXT = "bafkreifjjcie6lypi6ny7amxnfftagclbuxndqonfipmb64f2km2devei4"
DIGEST = HELLO.digest


def in_base58(data: bytes, prefix: str = "") -> str:
    number, text = int.from_bytes(data, "big"), ""
    while number:
        number, digit = divmod(number, 58)
        text = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"[digit] + text
    return prefix + text


def in_base64(data: bytes) -> str:
    return "u" + urlsafe_b64encode(data).decode().rstrip("=")


def test_an_address_is_the_one_of_ipfs() -> None:
    assert str(HELLO) == TEXT
    assert repr(HELLO) == f"Cid({TEXT})"
    assert Cid.read(b"xx" + HELLO.to_bytes() + b"more", 2) == (HELLO, 38)


@pytest.mark.parametrize(
    "text",
    [
        f"  {TEXT}\n",
        f"\ufeff{TEXT[:30]} {TEXT[30:]}",
        f"'{TEXT}'",
        TEXT.upper(),
        TEXT.capitalize(),
        f"ipfs://{TEXT}",
        f"IPFS://{TEXT.upper()}/",
        f"/ipfs/{TEXT}",
        f"https://ipfs.io/ipfs/{TEXT}?filename=a%20b.txt#top",
        f"https://{TEXT}.ipfs.dweb.link/",
        f"http://localhost:8080/ipfs/{TEXT}/",
        "f" + HELLO.to_bytes().hex(),
        in_base58(HELLO.to_bytes(), "z"),
        in_base64(HELLO.to_bytes()),
    ],
)
def test_an_address_is_read_as_people_paste_it(text: str) -> None:
    assert Cid.parse(text) == HELLO


def test_an_address_of_version_0_equals_that_of_version_1() -> None:
    empty = Cid.parse("QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn")
    assert str(empty) == "bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354"
    assert Cid.parse(in_base58(b"\x12\x20" + empty.digest)) == empty
    assert Cid.read(b"\x12\x20" + empty.digest) == (empty, 34)


@given(st.binary(min_size=32, max_size=32), st.sampled_from([RAW, DAG_PB]))
def test_each_address_is_read_as_it_was_written(digest: bytes, codec: int) -> None:
    cid = Cid(codec, digest)
    assert Cid.parse(str(cid)) == cid == Cid.read(cid.to_bytes())[0]
    assert Cid.parse(in_base58(cid.to_bytes(), "z")) == cid


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "no address was given. Give one such as"),
        ("ipfs://", "no address was given"),
        ("cat.jpg", "'cat.jpg' is not an IPFS address. Copy the whole address"),
        (TEXT[:-9], "is too short for an address|cut short"),
        (f"{TEXT}aaaaaaaa", "longer than an address"),
        ("b" * 200, r"'b+\.\.\.' is not an IPFS address"),
        ("https://example.org/cat.jpg", "is not the URL of an IPFS gateway"),
        ("/ipns/docs.ipfs.tech", "not an IPFS address"),
        (f"ipfs://{TEXT}/photos/cat.jpg", f"names 'photos/cat.jpg' in a folder. Give only the address, {TEXT}"),
        ("bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy", "an address of dag-cbor"),
        ("QMUNLLSPACCZ1VLXQVKXQQLX5R1X345QQFHBSF67HVA3NN", "not an IPFS address"),
        ("f01551b20" + DIGEST.hex(), "a hash function other than SHA-256"),
        ("f03551220" + DIGEST.hex(), "its version is 3"),
    ],
)
def test_what_is_no_address_says_why(text: str, says: str) -> None:
    with pytest.raises(ContentInvalid, match=says):
        Cid.parse(text)


@given(st.text() | st.text("Qmbafkrei/:ipfs ?.", max_size=99))
def test_any_text_is_an_address_or_a_typed_error(text: str) -> None:
    with suppress(ContentInvalid):
        parse_path(text)


def test_a_path_goes_on_behind_an_address() -> None:
    assert parse_path(f"{TEXT}/my photos/cat?.jpg") == (HELLO, ("my photos", "cat?.jpg"))
    assert parse_path(f"ipfs://{TEXT}/my%20photos/cat.jpg?x") == (HELLO, ("my photos", "cat.jpg"))


def test_a_block_is_checked_against_its_address() -> None:
    verify(HELLO, b"hello world\n")
    with pytest.raises(ContentInvalid, match=f"{TEXT} does not match its address: .* Get it from another source"):
        verify(HELLO, b"hello world")
    with pytest.raises(ContentInvalid, match="more than the limit of 4,194,304"):
        verify(HELLO, bytes(MAX_BLOCK + 1))
