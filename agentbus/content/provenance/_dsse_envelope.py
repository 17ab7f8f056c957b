"""The DSSE envelope, which holds a payload exactly as it was signed, with any number of signatures.

A signature covers the bytes of the payload and its type, so readers need no canonical JSON encoding.

Reference: https://github.com/secure-systems-lab/dsse (protocol.md and envelope.md);
https://github.com/in-toto/attestation (spec/v1/envelope.md)
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Any, NamedTuple

from ...errors import ContentInvalid

PAYLOAD_TYPE = "application/vnd.in-toto+json"
MAX_ENVELOPE = 256 << 10
"""The maximum size of an envelope in bytes. A statement with `MAX_INPUTS` inputs fits."""
MAX_SIGNATURES = 16
URL_SAFE = str.maketrans("-_", "+/")
AGAIN = "Get it again from the creator of the artifact"


class EnvelopeSignature(NamedTuple):
    """A signature in an envelope.

    Attributes:
        key_id: A hint for which key to try. It is not signed, so it proves nothing.
        value: The signature, which has 64 bytes for an Ed25519 key.
    """

    key_id: str
    value: bytes


def signable(payload: bytes) -> bytes:
    """The bytes to sign (PAE, "pre-authentication encoding")."""
    return b"DSSEv1 %d %b %d %b" % (len(PAYLOAD_TYPE), PAYLOAD_TYPE.encode(), len(payload), payload)


def encode_envelope(payload: bytes, signatures: Sequence[EnvelopeSignature]) -> bytes:
    """The envelope as JSON. Raises `ContentInvalid` if it is larger than `MAX_ENVELOPE`."""
    envelope = {
        "payload": b64encode(payload).decode(),
        "payloadType": PAYLOAD_TYPE,
        "signatures": [{"keyid": key_id, "sig": b64encode(value).decode()} for key_id, value in signatures],
    }
    data = json.dumps(envelope, separators=(",", ":")).encode()
    _check_size(data)
    return data


def decode_envelope(data: bytes) -> tuple[bytes, tuple[EnvelopeSignature, ...]]:
    """Return the payload and the signatures, without verifying them. Raises `ContentInvalid`."""
    _check_size(data)
    match read_json(data, "an envelope (DSSE)"):
        case {"payload": str(payload), "payloadType": str(kind), "signatures": [*signatures]}:
            pass
        case _:
            raise ContentInvalid(f"this is not a DSSE envelope: payload, payloadType or signatures is missing. {AGAIN}")
    if kind != PAYLOAD_TYPE:
        raise ContentInvalid(f"the envelope holds {kind[:60]!r}: a statement of in-toto has the type {PAYLOAD_TYPE}")
    if len(signatures) > MAX_SIGNATURES:
        raise ContentInvalid(f"the envelope has {len(signatures):,} signatures. Remove all but {MAX_SIGNATURES}")
    return read_base64(payload, "payload"), tuple(_signature(each) for each in signatures)


def read_json(data: bytes, what: str) -> Any:
    """Parse JSON. Raises `ContentInvalid`."""
    try:
        return json.loads(data.decode())
    except (ValueError, RecursionError) as error:
        raise ContentInvalid(f"not {what}: no valid JSON ({str(error)[:100]}). {AGAIN}") from None


def read_base64(text: str, what: str) -> bytes:
    """Decode standard or URL-safe Base64. Raises `ContentInvalid`."""
    try:
        return b64decode(text.translate(URL_SAFE), validate=True)
    except ValueError as error:
        raise ContentInvalid(f"the {what} is not in base 64 ({error}). {AGAIN}") from None


def _signature(entry: Any) -> EnvelopeSignature:
    match entry:
        case {"sig": str(value)}:
            key_id = entry.get("keyid")
            return EnvelopeSignature(key_id if isinstance(key_id, str) else "", read_base64(value, "signature"))
        case _:
            raise ContentInvalid(f"a signature in the envelope has no 'sig'. {AGAIN}")


def _check_size(data: bytes) -> None:
    if len(data) > MAX_ENVELOPE:
        raise ContentInvalid(
            f"the statement has {len(data):,} bytes, but at most {MAX_ENVELOPE:,} are allowed. {AGAIN}"
        )
