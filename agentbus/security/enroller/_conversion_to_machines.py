"""Convert an existing realm to machine files and a shared register. The realm's enroller must be stopped first."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from ...errors import ConfigurationError, StorageFailed, Unauthorized
from .._credentials import write_secret
from ..electorate import Electorate
from ..electorate._model import Member
from ..electorate._voter_set_follower import epochs_stream, epochs_subject
from ..realm._identity_issuer import VALID_S
from ..realm._machine_files import machine_names
from ..realm._operator_folder import RealmFolder
from ..realm._permissions import ROLES
from ..realm._registry_file import RegistryFile, open_books, read_register_file
from ..realm._server_config import for_machine, with_client_pings
from ..realm._server_folders import ServerFolders
from ..realm._server_push_and_drift import connect_as
from ._voter_set_publisher import with_seats


async def convert(realm: RealmFolder, now_s: int, *, other: Path | None = None, timeout_s: float = 5.0) -> bool:
    """Write the machine files. The first enroller that runs from such a file stores the register on the servers.

    The machines get the signing keys of all roles, because the realm's operators and approvers rely on being renewed.

    Args:
        other: The ``register.json`` of an enroller that ran from a copy of the folder. It is merged with the folder's
            own register, which has the later enrolments by hand and one-time tokens.

    Returns:
        Whether the folder's register was up to date. If it was not, the missing members were taken from the voter set,
        and the one-time tokens were dropped, because they may have been used.

    Raises:
        ConfigurationError: A server's configuration cannot be converted.
        NotConnected: No server is reachable.
    """
    public, servers, stored = realm.public, ServerFolders(realm.folder / "servers"), b""
    realm.ca_key()  # Fail before anything is changed.
    theirs = read_register_file(other) if other is not None else None
    try:
        configs = [with_client_pings(servers.config(number + 1)) for number in range(realm.state.servers)]
        for text in configs:
            for_machine(text, "", ())
    except (ValueError, KeyError):
        raise ConfigurationError(
            "a server.conf was rewritten in another syntax. Keep each setting on one line of the form `name: JSON`."
        ) from None
    async with connect_as(realm, "operator", now_s, timeout_s) as transport:
        with suppress(StorageFailed):  # No enroller has ever run.
            found = await transport.last(epochs_stream(public.realm), epochs_subject(public.realm), timeout_s=timeout_s)
            stored = found.body if found is not None else b""
    with open_books(realm.enroller) as register:
        if theirs is not None:
            _merge(register, theirs)
        current = stored in (b"", register.signed)
        with suppress(Unauthorized):
            if not current and (newest := Electorate(public.realm, lambda: public.keys_of("enroller"), stored).epoch):
                register.members, register.tokens = with_seats(register.members, newest, now_s, VALID_S), {}
    for number, text in enumerate(configs, 1):
        write_secret(servers.server(number) / "server.conf", text)
    with realm.exclusive():
        realm.write(replace(realm.state, machines=machine_names(public.urls), machine_roles=ROLES), now_s)
    return current


def _merge(register: RegistryFile, theirs: RegistryFile) -> None:
    """Add an enroller's register to the folder's register. For each node and each key, the latest enrolment counts."""
    members: list[Member] = []
    for member in sorted((*theirs.members, *register.members), key=lambda each: each.issued_s):
        members = [*(each for each in members if each.node != member.node and each.key != member.key), member]
    register.former = (*register.former, *theirs.former, *(each for each in theirs.members if each not in members))
    register.members, register.signed, register.quotas = tuple(members), theirs.signed, theirs.quotas
    register.tokens = {**register.tokens, **theirs.tokens}
