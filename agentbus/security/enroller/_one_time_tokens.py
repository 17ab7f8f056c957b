"""One-time enrolment tokens, and the files for applications and vouchers.

A token is a secret key. Its user signs the application with it, so the token itself is never sent. The enroller stores
only the public key. Applications and vouchers are not secret.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ...errors import ConfigurationError, Unauthorized
from .._credentials import read_secret, write_secret
from .._enrolment_model import GATEWAY_MARK, Token, with_mark, without_mark
from .._nkeys import KEY_BYTES, SIGNATURE_BYTES, KeyPair, Kind, key_of, public_nkey, verified
from ..admission import Voucher
from ..realm._identity_issuer import Wanted
from ..realm._operator_folder import RealmFolder
from ._codec import decode_application, encode_application

APPLYING = b"agentbus application v1\0"


def make_token(
    realm: RealmFolder,
    path: Path,
    *,
    node: str,
    role: str,
    names: tuple[str, ...],
    until_s: float,
    jobs: tuple[str, ...] = (),
    gateway: bool = False,
) -> Token:
    """Writes a token, which admits one node once, to a file of mode 0600. Raises `ConfigurationError`."""
    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node=node, role=role, names=names, jobs=jobs, gateway=gateway)
    realm.check(wanted)
    token = Token(node=node, role=role, names=names, jobs=jobs, gateway=gateway, until_s=until_s)
    data = {
        "token": pair.reveal_seed(),
        "node": node,
        "role": role,
        "agents": list(names),
        "jobs": with_mark(jobs, gateway=gateway),
    }
    write_secret(path, json.dumps(data) + "\n")
    realm.add_token(pair.key, token)
    return token


def read_token(path: Path) -> tuple[KeyPair, Token]:
    """Return a token's key pair and the enrolment that it grants. Raises `ConfigurationError`, without the key."""
    text = read_secret(path, "create one with agentbus realm token")
    try:
        data = json.loads(text)
        token = Token(
            node=str(data["node"]),
            role=str(data["role"]),
            names=tuple(map(str, data["agents"])),
            jobs=without_mark(map(str, data["jobs"])),
            gateway=GATEWAY_MARK in data["jobs"],
            until_s=0.0,
        )
        return KeyPair.from_seed(str(data["token"])), token
    except ConfigurationError, ValueError, KeyError, TypeError:
        raise ConfigurationError(f"{path} holds no token. Create one with agentbus realm token") from None


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplicationFile:
    """A parsed application file. `body` holds its bytes, and `wanted` and `realm` hold what it requests."""

    body: bytes
    wanted: Wanted
    realm: str


def write_application(path: Path, pair: KeyPair, wanted: Wanted, realm: str) -> None:
    """Writes an application, for members to vouch for. Raises `ConfigurationError`."""
    body = encode_application(wanted, realm)
    data = {
        "application": b64encode(body).decode(),
        "signature": b64encode(pair.sign(APPLYING + body)).decode(),
        "key": pair.public,
        "realm": realm,
        "node": wanted.node,
        "role": wanted.role,
        "agents": list(wanted.names),
    }
    _write(path, data)


def read_application(path: Path) -> ApplicationFile:
    """Reads an application, and verifies its signature. Raises `ConfigurationError`."""
    wrong = f"{path} holds no application. Create one with agentbus identity request"
    try:
        data = json.loads(path.read_text("utf-8"))
        body, signature = (b64decode(data[name], validate=True) for name in ("application", "signature"))
        wanted, realm = decode_application(body)
    except OSError as error:
        raise ConfigurationError(f"can't read {path}: {error.strerror}") from None
    except Unauthorized, ConfigurationError, ValueError, KeyError, TypeError:
        raise ConfigurationError(wrong) from None
    if not verified(wanted.key, APPLYING + body, signature):
        raise ConfigurationError(f"{path}: it is not signed by the key that it asks for")
    return ApplicationFile(body=body, wanted=wanted, realm=realm)


def write_voucher(path: Path, voucher: Voucher) -> None:
    """Writes a voucher. Raises `ConfigurationError`."""
    signature = b64encode(voucher.signature).decode()
    _write(path, {"member": public_nkey(voucher.key), "until_s": voucher.until_s, "signature": signature})


def read_voucher(path: Path) -> Voucher:
    """Reads a voucher; its signature is not verified. Raises `ConfigurationError`."""
    try:
        data = json.loads(path.read_text("utf-8"))
        found = Voucher(
            key_of(str(data["member"]), Kind.USER), b64decode(data["signature"], validate=True), int(data["until_s"])
        )
    except OSError as error:
        raise ConfigurationError(f"can't read {path}: {error.strerror}") from None
    except ConfigurationError, ValueError, KeyError, TypeError:
        found = Voucher(b"", b"", 0)
    if len(found.key) != KEY_BYTES or len(found.signature) != SIGNATURE_BYTES or not 0 <= found.until_s < 1 << 63:
        raise ConfigurationError(f"{path} holds no voucher. Create one with agentbus identity vouch")
    return found


def _write(path: Path, data: Mapping[str, object]) -> None:
    try:
        path.write_text(json.dumps(data, indent=1) + "\n", "utf-8")
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
