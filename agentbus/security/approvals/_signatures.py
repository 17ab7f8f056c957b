"""Sign and verify answers, and check which people may approve.

A signed answer is a 64-byte Ed25519 signature followed by the encoded answer. A person may approve if `Approvals` was
given their key, or if their enrolment is valid, has the right role, and lists the approval among its names.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from ...approvals import names_of
from ...errors import ConfigurationError, Unauthorized
from .._enrolment_codec import decode_enrolment
from .._enrolment_model import Enrolment
from .._enrolment_signatures import Distrust, Issuers, verified_enrolment
from .._nkeys import KEY_BYTES, SIGNATURE_BYTES, KeyPair, key_of, public_nkey, verified
from ._codec import AnswerRequest, decode_answer, encode_answer
from ._model import Answer, Answered

DOMAIN = b"agentbus approval v1\0"
ROLE = "approver"
"""The default role of people who approve."""


def signed_answer(answer: Answer, pair: KeyPair) -> bytes:
    """Signs an answer with a person's key pair.

    The signature covers the realm, the node, the call's id, the approval name, the agent, the behavior, the message id,
    the SHA-256 hash of the request, the user, the decision, the reason and the time.
    """
    body = encode_answer(answer)
    return pair.sign(DOMAIN + body) + body


def verified_answer(signed: bytes, key: bytes) -> Answer:
    """Verifies a signed answer, and returns it. Raises `Unauthorized`."""
    body = signed[SIGNATURE_BYTES:]
    if not verified(key, DOMAIN + body, signed[:SIGNATURE_BYTES]):
        raise Unauthorized("the answer was not signed by the key that it comes with")
    return decode_answer(body)


class Approvers:
    """The people who may approve.

    Args:
        keys: Public NKEYs that may approve anything here.
        issuers: The realm's issuers, or a function such as `Identity.issuers` that returns the current issuers. A
            person who is enrolled with `role` may approve the names in their enrolment.
        role: The role of the people who approve.

    Raises:
        ConfigurationError: There are no approvers, or a key is not valid.
    """

    def __init__(
        self, keys: Collection[str], issuers: Issuers | Callable[[], Issuers] | None = None, role: str = ROLE
    ) -> None:
        if isinstance(keys, str):
            raise ConfigurationError("approvers: give a list of public NKEYs, not a single string")
        self._keys = frozenset(key_of(key) for key in keys)
        self._issuers = issuers if callable(issuers) else _always(issuers or {})
        self._role = role
        if not self._keys and role not in self._issuers().values():
            raise ConfigurationError(
                "there are no approvers. Give approvers=[public NKEYs], or issuers= with an issuer of the role "
                f"{role!r}. Create a key with agentbus identity new."
            )

    def answered(self, request: AnswerRequest, realm: str, now_s: float) -> Answered:
        """Verify a person's answer at `now_s`, in seconds since 1970. Raises `Unauthorized`."""
        answer = verified_answer(request.signed, request.key)
        by, names = self.names(request.key, request.enrolment, answer.about.approval, realm, now_s)
        return Answered(answer=answer, by=by, now_us=int(now_s * 1e6), key=request.key, names=names)

    def check_trusted(self, request: AnswerRequest, distrust: Distrust) -> None:
        """Raise `Unauthorized` if the operator has withdrawn the signer of a verified answer, whoever has sent it."""
        if request.key in distrust.revoked:
            raise Unauthorized(f"the key {public_nkey(request.key)} has been revoked. Ask another approver.")
        if request.key not in self._keys:
            distrust.check(decode_enrolment(request.enrolment[SIGNATURE_BYTES:]))

    def names(
        self, key: bytes, enrolment: bytes, approval: str, realm: str, now_s: float
    ) -> tuple[str, frozenset[str]]:
        """Return the person's name, and the names in the approval that this person may approve. See `check`."""
        person, found, refusal = "", list[str](), Unauthorized(f"{approval!r} names nothing to approve")
        for name in names_of(approval):
            try:
                person = self.check(key, enrolment, name, realm, now_s)
                found.append(name)
            except Unauthorized as error:
                refusal = error
        if not found:
            raise refusal
        return person, frozenset(found)

    def check(self, key: bytes, enrolment: bytes, approval: str, realm: str, now_s: float) -> str:
        """Return the person's name if this person may give the approval. Otherwise raise `Unauthorized`.

        Args:
            key: The person's public key, 32 bytes.
            enrolment: The person's signed enrolment, or empty.
            now_s: Seconds since 1970.
        """
        if len(key) != KEY_BYTES:
            raise Unauthorized(f"a public key has {KEY_BYTES} bytes, not {len(key)}")
        public = public_nkey(key)
        if key in self._keys:
            return public
        if not enrolment:
            raise Unauthorized(f"{public} is not an approver on this node, and shows no enrolment")
        if not self._issuers():
            raise Unauthorized(
                f"{public} is not an approver on this node. Add this key to Approvals(approvers=...), or pass issuers= "
                "to accept enrolled approvers"
            )
        person = verified_enrolment(enrolment, self._issuers(), realm, now_s)
        if person.key != key:
            raise Unauthorized(f"{public} shows the enrolment of another person, {person.node!r}")
        if person.role != self._role:
            raise Unauthorized(f"{person.node!r} is enrolled as {person.role!r}, not as {self._role!r}")
        if not _names(person, approval):
            allowed = ", ".join(person.names) or "nothing"
            raise Unauthorized(f"{person.node!r} may approve {allowed}, not {approval!r}")
        return person.node


def _always(issuers: Issuers) -> Callable[[], Issuers]:
    return lambda: issuers


def _names(person: Enrolment, approval: str) -> bool:
    """Return whether the enrolment lists the approval. The person's own name does not count, because they chose it."""
    return any(approval == name or (name.endswith("*") and approval.startswith(name[:-1])) for name in person.names)
