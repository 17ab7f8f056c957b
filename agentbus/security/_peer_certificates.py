"""Read the parts of a certificate that Python's ``ssl`` does not expose. Importing this module is slow."""

from __future__ import annotations

from hashlib import sha256

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import ExtendedKeyUsageOID


def admits_to_cluster(certificate: bytes) -> bool:
    """Return whether a certificate in DER format is valid for routes. The certificate of a site is not."""
    try:
        uses = x509.load_der_x509_certificate(certificate).extensions.get_extension_for_class(x509.ExtendedKeyUsage)
    except x509.ExtensionNotFound:  # Such a certificate is valid for every use.
        return True
    return ExtendedKeyUsageOID.CLIENT_AUTH in uses.value


def pin_of(certificate: bytes) -> str:
    """Return the hash of the key of a certificate in DER format."""
    key = x509.load_der_x509_certificate(certificate).public_key()
    return sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()
