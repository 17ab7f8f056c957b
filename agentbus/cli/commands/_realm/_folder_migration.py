"""Migrate a realm's folder that an earlier release has written, and update the realm's servers.

All other code handles only the current format, and `RealmFolder` refuses older folders. The migration has three parts:

1. `MigratingFolder` reads any stored form of ``realm.json`` as a current state, so its first write converts the folder.
2. `prepare` makes all servers sync their writes. It gives a realm without machine files what these files need: a
   complete register, and client pings.
3. After the caller has pushed the current permissions, `finish` updates the streams, and marks the folder as current.

The mark is written last, and every step can be repeated. An interrupted migration is therefore simply run again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from agentbus._support._disk_sync import with_sync
from agentbus.errors import ConfigurationError, NotConnected, StorageFailed, Unauthorized
from agentbus.messaging._durable._durable_streams import log_spec
from agentbus.messaging._durable._realm_event_history import history_spec
from agentbus.messaging._sites._config_syntax import config_text, parse_config
from agentbus.messaging._sites._site_placement import locate
from agentbus.security._credentials import read_secret, write_secret
from agentbus.security.electorate import Electorate, verified_epoch_set
from agentbus.security.electorate._codec import issuer_of
from agentbus.security.electorate._model import EpochSet, Member
from agentbus.security.electorate._voter_set_follower import epochs_stream, epochs_subject
from agentbus.security.enroller._stream_rollups import forbid_rollups
from agentbus.security.enroller._stream_specs import BUCKET_BYTES, gateway_spec, marker_spec
from agentbus.security.realm._certificates import end_of
from agentbus.security.realm._folder_format import read_format, write_format
from agentbus.security.realm._identity_issuer import VALID_S
from agentbus.security.realm._machine_files import machine_names
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._permissions import ROLES
from agentbus.security.realm._register_stream import register_spec
from agentbus.security.realm._registry_file import RegistryFile, open_books, read_register_file
from agentbus.security.realm._server_config import with_client_pings
from agentbus.security.realm._server_folders import ServerFolders
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.security.realm._state_file import RealmState, read_state
from agentbus.transports._format_version import FORMAT_VERSION
from agentbus.transports._stream_specs import StreamLimits
from agentbus.transports.nats._domain_access import jetstream_of
from agentbus.transports.nats._transport import NatsTransport

from ..._operator_connection import realm_url
from ..._output import note
from ._enroller_probe import any_enroller_runs

MACHINES = "machines.json"
"""A copy of the state's ``machines`` and ``machine_roles``. Version 0.1.0 dropped both whenever it wrote the state."""
TIMEOUT_S = 5.0


class MigratingFolder(RealmFolder):
    """A realm's folder of this or any earlier release. Call `prepare` before anything that writes to it."""

    def _read_state(self) -> RealmState:
        read_format(self.folder)  # This refuses the folder of a newer release.
        state = _stored_state(self.folder)
        if state.machines:
            return state
        # The machines get the keys of all roles, because the realm's operators and approvers rely on being renewed.
        return replace(state, machines=machine_names(state.public.urls), machine_roles=ROLES)

    @property
    def is_current(self) -> bool:
        return read_format(self.folder) == FORMAT_VERSION

    @property
    def lacks_machine_files(self) -> bool:
        return not _stored_state(self.folder).machines


def open_any_realm(folder: Path, url: str | None) -> MigratingFolder:
    """Like `open_realm`, for the commands that migrate a folder, or that an operator needs before the migration."""
    return MigratingFolder(folder, url=realm_url(url))


def _stored_state(folder: Path) -> RealmState:
    state, path = read_state(folder), folder / MACHINES
    if state.machines or not path.exists():
        return state
    try:
        stored = json.loads(read_secret(path, "restore it from a backup"))
        return replace(state, machines=tuple(stored["machines"]), machine_roles=tuple(stored["machine_roles"]))
    except ValueError, KeyError, TypeError:
        raise ConfigurationError(f"{path} is damaged. Restore it from a backup.") from None


async def prepare(realm: MigratingFolder, now_s: int, *, register: Path | None = None, force: bool = False) -> None:
    """Prepare the folder for its first write. The machine files then carry its register to the enrollers.

    Args:
        register: The ``register.json`` of an enroller that ran from a copy of the folder. It is merged with the
            folder's own register, which has the later enrolments by hand and one-time tokens.
        force: Whether to accept a register that is older than the realm's voter set.

    Raises:
        ConfigurationError: The operator must do something first. The message says what.
        NotConnected: No server is reachable.
    """
    if realm.is_current:
        return
    realm.ca_key()  # Fail before anything is changed.
    await _check_certificate(realm, now_s)
    if realm.lacks_machine_files:
        await _prepare_machine_files(realm, now_s, register, force=force)
    for path in (*realm.folder.glob("servers/*/server.conf"), *realm.folder.glob("sites/*/server.conf")):
        settings = parse_config(read_secret(path, "restore it from a backup"), path)
        if (changed := with_sync(settings)) != settings:
            write_secret(path, config_text(changed))


async def _prepare_machine_files(realm: MigratingFolder, now_s: int, register: Path | None, *, force: bool) -> None:
    if await any_enroller_runs(realm):
        raise ConfigurationError(
            "the realm's enroller is still running, and would keep its own register. Stop the enroller, but not "
            "the servers. If it runs on another machine, pass a copy of its register.json with --register."
        )
    servers = ServerFolders(realm.folder / "servers")
    configs = {number: servers.config(number) for number in realm.state.server_urls}  # Fail before any change.
    await _complete_register(realm, now_s, register, force=force)
    for number, settings in configs.items():
        if (changed := with_client_pings(settings)) != settings:
            servers.write_config(number, changed)


async def _check_certificate(realm: MigratingFolder, now_s: int) -> None:
    """Replace an expired certificate that prevents the migration, because ``realm renew`` needs a current folder."""
    if end_of(realm.certificate).timestamp() > now_s:
        return
    with suppress(NotConnected):  # Servers that run from machine files have their own certificates.
        async with connect_as(realm, "operator", now_s, TIMEOUT_S):
            return
    ServerFolders(realm.folder / "servers").renew_certificate(realm.public.ca, realm.ca_key(), (), now_s)
    raise ConfigurationError(
        f"the servers' certificate had expired, and was renewed in {realm.folder / 'servers' / 'tls'}. Restart the "
        "servers with it, and run this command again. Then run agentbus realm renew."
    )


async def _complete_register(realm: MigratingFolder, now_s: int, other: Path | None, *, force: bool) -> None:
    theirs = read_register_file(other) if other is not None else None
    newest = await _stored_voter_set(realm, now_s)
    with open_books(realm.enroller) as register:
        if theirs is not None:
            _merge(register, theirs)
        if newest is None or newest.number <= _number_of(register.signed, realm.public.realm):
            return
        if not force:
            raise ConfigurationError(
                f"the register of members is older than the realm's voter set, so the enroller has not run from "
                f"{realm.enroller}. Pass the enroller's register.json with --register. If that file is lost, pass "
                "--machines, which takes the missing members from the voter set, and drops all one-time tokens."
            )
        register.members, register.tokens = _with_seats(register.members, newest, now_s), {}
    note(
        "warning: register.json was older than the realm's voter set. The missing members were taken from the "
        "voter set, and all one-time tokens were dropped, because they may have been used."
    )


async def _stored_voter_set(realm: RealmFolder, now_s: int) -> EpochSet | None:
    """Return the realm's voter set, or None if no enroller has stored one."""
    public = realm.public
    async with connect_as(realm, "operator", now_s, TIMEOUT_S) as transport:
        if not await _exists(transport, epochs_stream(public.realm)):
            return None
        found = await transport.last(epochs_stream(public.realm), epochs_subject(public.realm), timeout_s=TIMEOUT_S)
    with suppress(Unauthorized):
        return Electorate(public.realm, lambda: public.keys_of("enroller"), found.body).epoch if found else None
    return None


def _number_of(signed: bytes, realm: str) -> int:
    """Return the number of a register's last voter set, or -1. Its signing key may have been replaced since."""
    with suppress(Unauthorized):
        return verified_epoch_set(signed, issuer_of(signed), realm).number if signed else -1
    return -1


def _merge(register: RegistryFile, theirs: RegistryFile) -> None:
    """Add an enroller's register to the folder's register. For each node and each key, the latest enrolment counts."""
    members: list[Member] = []
    for member in sorted((*theirs.members, *register.members), key=lambda each: each.issued_s):
        members = [*(each for each in members if each.node != member.node and each.key != member.key), member]
    former = (*register.former, *theirs.former, *(each for each in theirs.members if each not in members))
    register.former = tuple(dict.fromkeys(former))
    register.members, register.signed, register.quotas = tuple(members), theirs.signed, theirs.quotas
    register.tokens = {**register.tokens, **theirs.tokens}


def _with_seats(members: Iterable[Member], newest: EpochSet, now_s: float) -> tuple[Member, ...]:
    """Add the members that only the voter set has. They count as newly enrolled, and keep their votes."""
    known = {member.key: member for member in members}
    nodes = {seat.node for seat in newest.seats if seat.key not in known}
    for seat in newest.seats:
        if seat.key not in known:
            known[seat.key] = Member(
                key=seat.key,
                node=seat.node,
                issued_s=now_s,
                until_s=now_s + VALID_S,
                sponsor=seat.sponsor,
                votes_from_s=0.0 if seat.votes else None,
            )
    seated = {seat.key for seat in newest.seats}
    return tuple(member for member in known.values() if member.key in seated or member.node not in nodes)


async def finish(realm: MigratingFolder, now_s: int) -> None:
    """Update the streams, and mark the folder as current. The servers must have the current permissions.

    An enroller updates the streams of a site that is offline, as soon as the site returns.
    """
    state = realm.state
    async with connect_as(realm, "enroller", now_s, TIMEOUT_S) as transport:  # Only this role creates the register.
        # Empty servers must stay empty for a restore. Otherwise, their first enroller creates all streams.
        if await _exists(transport, log_spec(state.public.realm, StreamLimits()).name):
            await asyncio.gather(*(forbid_rollups(transport, state, site) for site in ("", *state.sites)))
            await _add_streams(transport, state)
            await _add_markers(transport, state.public.realm)
    with realm.exclusive():
        for folder in (realm.folder, realm.enroller):
            (folder / MACHINES).unlink(missing_ok=True)
        write_format(realm.folder)


async def _add_streams(transport: NatsTransport, state: RealmState) -> None:
    """Create the streams that later releases have added. Existing streams keep the limits of the realm's enroller."""
    realm, limits = state.public.realm, StreamLimits(replicas=3 if state.servers >= 3 else 1)
    if not await _exists(transport, (register := register_spec(realm, limits.replicas)).name):
        await transport.ensure_stream(register, timeout_s=TIMEOUT_S)
    for spec in (history_spec(realm, limits.replicas), gateway_spec(state.layout, limits, BUCKET_BYTES)):
        try:
            if not await _exists(transport, spec.name):
                await transport.ensure_stream(spec, timeout_s=TIMEOUT_S)
        except StorageFailed as error:  # Agents work without these streams, and the enrollers try again.
            note(f"The stream {spec.name} was not added: {error}")


async def _add_markers(transport: NatsTransport, realm: str) -> None:
    """Let the log store markers, so that a node can start before an enroller. The log keeps its other settings."""
    spec = marker_spec(realm, StreamLimits(), await locate(transport, realm))

    def with_markers(config: dict[str, Any]) -> dict[str, Any]:
        return {
            **config,
            "subjects": list(dict.fromkeys([*config["subjects"], spec.subjects[-1]])),
            "allow_atomic": True,
        }

    await jetstream_of(transport).change(spec.name, with_markers, TIMEOUT_S)


async def _exists(transport: NatsTransport, stream: str) -> bool:
    return await transport.stream_layout(stream, timeout_s=TIMEOUT_S) is not None
