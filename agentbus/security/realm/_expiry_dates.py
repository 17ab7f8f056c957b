"""List the expiry dates of the certificates and identities in a realm's folder. No server is needed."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from pathlib import Path

from ..._text._terminal_escaping import shell_command
from .._credentials import Credentials, read_secret
from .._expiry_warnings import DAY_S, NEW_REALM, Expiry, authority_expiry
from .._nkeys import public_nkey
from ..electorate._model import Member
from ._certificates import end_of
from ._operator_folder import ENROLLER, RealmFolder
from ._registry_file import read_books


def folder_expiries(realm: RealmFolder) -> Iterator[Expiry]:
    """Yield the expiries that concern every realm. Raises `ConfigurationError` if a file is damaged."""
    yield from authority_expiry(realm.public)
    for path in sorted(realm.folder.glob("servers/*/machine.pem")):  # These last as long as the authority.
        expires_s = end_of(read_secret(path, "restore it from a backup")).timestamp()
        yield Expiry(f"The machine certificate {path}", expires_s, NEW_REALM)
    for site in realm.state.sites:
        if (path := realm.folder / "sites" / site / "tls" / "server.pem").exists():
            expires_s = end_of(read_secret(path, "create one with agentbus realm renew")).timestamp()
            remedy = _renew(realm, f"copy {path.parent} to the site, and restart its server")
            yield Expiry(f"The TLS certificate of site {site}", expires_s, remedy)
    if realm.joiner.exists():
        remedy = _renew(realm, "give the new file, or a new join token, to the nodes that have yet to join")
        yield Expiry(f"The identity {realm.joiner}", Credentials.load(realm.joiner).enrolled.expires_s, remedy)
    yield from expiries_of_people(read_books(realm.enroller).members, realm.state.revoked, realm.folder)


def shared_certificate_expiry(realm: RealmFolder) -> Expiry:
    """Return the expiry of the certificate that all servers without a machine file share."""
    remedy = _renew(realm, f"copy {realm.folder / 'servers' / 'tls'} to servers on other machines, and reload them")
    return Expiry("The servers' TLS certificate", end_of(realm.certificate).timestamp(), remedy)


def enroller_expiry(realm: RealmFolder) -> dict[str, Expiry]:
    """Return the expiry of ``enroller.id`` by the name of its node, or nothing if the file was moved away."""
    if not (path := realm.enroller / ENROLLER).exists():
        return {}
    enrolled = Credentials.load(path).enrolled
    remedy = _renew(realm, "copy the new file to the enroller if it runs on another machine")
    return {enrolled.node: Expiry(f"The identity {path}", enrolled.expires_s, remedy)}


def expiries_of_people(members: Iterable[Member], revoked: Container[str], folder: Path | str) -> Iterator[Expiry]:
    """Yield the expiries of the operators and approvers that were enrolled for more than a day."""
    for member in members:
        long_lived = member.role in ("operator", "approver") and member.until_s - member.issued_s > DAY_S
        if long_lived and public_nkey(member.key) not in revoked:
            remedy = f"Revoke it if it is no longer needed. Otherwise, {_replace_identity(member, folder)}"
            yield Expiry(f"The identity of the {member.role} {member.node}", member.until_s, remedy, member.node)


def _replace_identity(member: Member, folder: Path | str) -> str:
    options = ["--realm-dir", folder, "--node", member.node, "--role", member.role, "--valid", "365d"]
    for name in member.names or ():
        options += ["--agent", name]
    if member.gateway:
        options.append("--gateway")
    command = shell_command("agentbus", "identity", "enroll", "FILE", *options)
    advice = "If a charter or a list of approvers contains its key, add --key FILE to keep that key."
    if member.names is None:  # A stored register may lack the names.
        advice += " Add the --agent options of its first enrolment."
    return f"replace its file. {advice} The command is: {command}"


def _renew(realm: RealmFolder, then: str) -> str:
    return f"Run {shell_command('agentbus', 'realm', 'renew', realm.folder)}. Then {then}."
