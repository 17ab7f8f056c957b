"""Verify the signatures of captured frames, as a node of the realm would.

A node drops a frame that fails the check. Here, the frame is still shown, and is marked as refused.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from agentbus.errors import SchemaMismatch, Unauthorized
from agentbus.messaging._encoding._serialization import SEALED, decode_frame
from agentbus.security._enrolment_codec import decode_enrolment
from agentbus.security._frame_signing_guard import Guard
from agentbus.security._nkeys import SIGNATURE_BYTES, public_nkey
from agentbus.security._signed_frame_format import parsed

if TYPE_CHECKING:
    from agentbus.security._node_credential_rotation import Identity
    from agentbus.security._realm_keys import CurrentKeys


@dataclass(frozen=True, slots=True, kw_only=True)
class SignatureStatus:
    """The result of checking a frame's signature.

    Attributes:
        state: ``verified``, ``unsigned`` or ``refused``.
        why: why it was refused.
        node, role, key: the signer of a verified frame.
    """

    state: str
    why: str = ""
    node: str = ""
    role: str = ""
    key: str = ""

    def as_json(self) -> dict[str, Any]:
        """Return the fields that are not empty."""
        fields = {"state": self.state, "why": self.why, "node": self.node, "role": self.role, "key": self.key}
        return {name: value for name, value in fields.items() if value}

    def as_text(self) -> str:
        if self.state == "verified":
            return f"verified:{self.node}"
        return f"REFUSED ({self.why})" if self.why else self.state.upper()


UNSIGNED = SignatureStatus(state="unsigned")


class CapturedFrameVerifier:
    """Verifies captured frames with the realm keys that an identity holds."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._at_s = 0.0
        self._keys: CurrentKeys | None = None
        self._guard = self._made()

    def look(self, subject: str, body: bytes, reply: str, at_s: float) -> tuple[bytes, SignatureStatus]:
        """Return the inner frame, if it can be extracted, and the result of the signature check.

        Args:
            at_s: the arrival time, in seconds since 1970.
        """
        if body[:2] != SEALED:
            return body, UNSIGNED
        self._at_s = at_s
        if (keys := self._identity._keys) is not self._keys:  # pyright: ignore[reportPrivateUsage]
            self._keys = keys
            self._guard._trust(keys.issuers, keys.former_issuers, keys.distrust)  # pyright: ignore[reportPrivateUsage]
        sealed = body[2:]
        inner = b""
        try:
            header, start = parsed(sealed)
            inner = sealed[start:]
            if header.durable:
                reply = ""  # The reply subject of a durable event is only used for the broker's acknowledgement.
            _, opened = self._guard.open(sealed, subject=subject, reply=reply, ear="", durable=header.durable)
            frame = decode_frame(inner)
            names = {frame.source, *frame.sources}
            if (frame.source, frame.epoch) != (opened.source, opened.epoch) or not all(map(opened.speaks_as, names)):
                raise Unauthorized(f"a frame signed by {opened.source!r} claims to be from another sender")
            signer = decode_enrolment(header.enrolment[SIGNATURE_BYTES:])
        except (Unauthorized, SchemaMismatch) as error:
            return inner, SignatureStatus(state="refused", why=str(error))
        return inner, SignatureStatus(state="verified", node=signer.node, role=signer.role, key=public_nkey(signer.key))

    def _made(self) -> Guard:
        held = self._identity.credentials
        realm = held.realm
        former = realm.former_issuers
        return Guard(held.pair, held.enrolment, realm.issuers, realm.realm, former=former, clock=lambda: self._at_s)
