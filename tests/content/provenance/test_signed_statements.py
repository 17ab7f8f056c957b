"""Signed statements: as a third party verifies them, as members of a realm do, and false ones."""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st
from securesystemslib.dsse import Envelope
from securesystemslib.exceptions import VerificationError
from securesystemslib.signer import SSlibKey

from agentbus.content.provenance._dsse_envelope import MAX_ENVELOPE, decode_envelope, signable
from agentbus.content.provenance._signed_statements import Proof, read_claim, stated
from agentbus.errors import ContentInvalid
from agentbus.security._nkeys import KeyPair

from .origins import NodeKey, art, check, enrolment, origin

PAIR, OTHER = KeyPair(b"1" * 32), KeyPair(b"2" * 32)
SIGNER = NodeKey(PAIR)
MODEL = origin("model", "data", enrolment=enrolment(PAIR))


def third_party(signer: NodeKey) -> SSlibKey:
    return SSlibKey(signer.key_id, "ed25519", "ed25519", {"public": signer.public_key.hex()})


def test_securesystemslib_accepts_a_signed_statement() -> None:
    envelope = Envelope.from_dict(json.loads(stated(MODEL, SIGNER)))
    assert envelope.verify([third_party(SIGNER)], threshold=1) == {PAIR.public: third_party(SIGNER)}
    assert envelope.pae() == signable(envelope.payload)
    envelope.payload = envelope.payload.replace(b"train.py", b"other.py")
    with pytest.raises(VerificationError):
        envelope.verify([third_party(SIGNER)], threshold=1)


def test_securesystemslib_accepts_no_statement_without_a_signature() -> None:
    envelope = Envelope.from_dict(json.loads(stated(MODEL, None)))
    with pytest.raises(VerificationError):
        envelope.verify([third_party(SIGNER)], threshold=1)


def test_a_member_of_the_realm_verifies_a_statement_by_the_enrolment_in_it() -> None:
    assert read_claim(stated(MODEL, SIGNER), art("model"), check) == (MODEL, Proof.SIGNED)


def test_a_statement_that_is_not_signed_is_a_claim() -> None:
    assert read_claim(stated(MODEL, None), art("model"), check) == (MODEL, Proof.NONE)


def test_a_statement_of_an_unknown_signer_is_a_claim() -> None:
    assert read_claim(stated(MODEL, SIGNER), art("model"), None).proof is Proof.UNKNOWN
    assert read_claim(stated(MODEL, SIGNER), art("model"), lambda *_: None).proof is Proof.UNKNOWN


@pytest.mark.parametrize(
    ("told", "signer"),
    [
        (MODEL, NodeKey(OTHER)),
        (origin("model", enrolment=enrolment(PAIR), node="n2"), SIGNER),
        (origin("model", enrolment=enrolment(PAIR), agent="auditor"), SIGNER),
        (origin("model", enrolment=enrolment(PAIR), realm="city"), SIGNER),
        (origin("model", enrolment=enrolment(PAIR), made_us=0), SIGNER),
    ],
    ids=["another key", "another node", "another agent", "another realm", "another time"],
)
def test_a_signature_that_the_creator_did_not_make_is_refused(told: object, signer: NodeKey) -> None:
    with pytest.raises(ContentInvalid, match="was not signed by node"):
        read_claim(stated(told, signer), art("model"), check)  # pyright: ignore[reportArgumentType]


def test_one_valid_signature_among_others_is_enough() -> None:
    told = json.loads(stated(MODEL, SIGNER))
    told["signatures"].insert(0, {"sig": b64encode(b"none").decode()})
    assert read_claim(json.dumps(told).encode(), art("model"), check).proof is Proof.SIGNED


def test_a_statement_about_another_artifact_is_refused() -> None:
    with pytest.raises(ContentInvalid, match=f"came with {art('other')} is about {art('model')}"):
        read_claim(stated(MODEL, SIGNER), art("other"), check)


def test_both_kinds_of_base_64_are_read() -> None:
    told = {"payload": urlsafe_b64encode(b"\xfb\xff").decode(), "payloadType": "application/vnd.in-toto+json"}
    assert decode_envelope(json.dumps({**told, "signatures": []}).encode()) == (b"\xfb\xff", ())


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"payloadType": "text/plain"}, "holds 'text/plain'"),
        ({"payload": "ä"}, "payload is not in base 64"),
        ({"payload": "abc"}, "payload is not in base 64"),
        ({"payload": None}, "is missing"),
        ({"signatures": [{}]}, "no 'sig'"),
        ({"signatures": [{"sig": "!"}]}, "signature is not in base 64"),
        ({"signatures": [{"sig": ""}] * 17}, "17 signatures"),
        ({"more": "x" * MAX_ENVELOPE}, "at most 262,144"),
    ],
)
def test_a_bad_envelope_is_refused_with_the_reason(change: dict[str, object], reason: str) -> None:
    told = json.loads(stated(MODEL, SIGNER)) | change
    with pytest.raises(ContentInvalid, match=reason):
        read_claim(json.dumps(told).encode(), art("model"), check)


@given(
    st.binary(max_size=200)
    | st.recursive(st.none() | st.text(), st.lists, max_leaves=5).map(lambda value: json.dumps(value).encode())
)
def test_any_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(ContentInvalid):
        read_claim(data, art("model"), check)
