"""The part of coincurve that earlier releases use to sign payments. That package has no build for Python 3.14."""

from typing import NamedTuple

from eth_keys import datatypes


class PrivateKey:
    def __init__(self, secret):
        self._key = datatypes.PrivateKey(secret)

    def sign_recoverable(self, digest, hasher):
        return self._key.sign_msg_hash(digest).to_bytes()


class PublicKey(NamedTuple):
    point: bytes

    @classmethod
    def from_signature_and_message(cls, signature, digest, hasher):
        return cls(datatypes.Signature(signature).recover_public_key_from_msg_hash(digest).to_bytes())

    def format(self, compressed):
        return b"\x04" + self.point
