"""Compare the running servers of a realm with what this version derives from the realm's folder."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from .._credentials import read_secret
from .._keys import Kind
from . import _server_config as server_files
from ._certificates import end_of
from ._folder import RealmFolder
from ._jwt import decode, revocations
from ._server_updates import ask_servers, untold


class Drift(NamedTuple):
    """One difference. An empty remedy means that a push removes the difference."""

    kind: str
    problem: str
    remedy: str = ""


async def server_drift(realm: RealmFolder, now_s: int, timeout_s: float) -> list[Drift]:
    """Ask all servers for their accounts and settings. Raises `NotConnected` if no server answers."""
    accounts = (realm.public.account, realm.offline("streams", Kind.ACCOUNT).public)
    subjects = ["$SYS.REQ.SERVER.PING.VARZ", *(f"$SYS.REQ.ACCOUNT.{account}.INFO" for account in accounts)]
    settings, users, streams = await ask_servers(realm, subjects, now_s, timeout_s)
    wanted_users, wanted_streams = decode(realm.account_jwt(now_s)), decode(realm.streams_jwt(now_s))
    found = [Drift("server", f"Server {name} does not answer.", "Start it.") for name in untold(realm, [*settings])]
    for name in sorted(settings):
        found += _settings_drift(realm, name, settings[name])
        if jwt := users.get(name, {}).get("jwt"):
            found += _users_drift(name, decode(jwt), wanted_users)
        if jwt := streams.get(name, {}).get("jwt"):
            found += _streams_drift(name, decode(jwt), wanted_streams)
    return found


def _users_drift(server: str, claims: Mapping[str, Any], wanted: Mapping[str, Any]) -> Iterator[Drift]:
    scopes = {scope["key"]: scope["template"] for scope in claims["nats"].get("signing_keys", ())}
    roles = {scope["role"] for scope in wanted["nats"]["signing_keys"] if scopes.get(scope["key"]) != scope["template"]}
    if roles:
        yield Drift(
            "permissions", f"Server {server} has outdated permissions for the roles {', '.join(sorted(roles))}."
        )
    if missing := revocations(wanted).keys() - revocations(claims).keys():
        yield Drift("permissions", f"Server {server} still accepts revoked keys: {', '.join(sorted(missing))}.")
    if missing := _subjects(wanted, "imports") - _subjects(claims, "imports"):
        yield Drift("exports", f"On server {server}, the nodes' account does not import {', '.join(sorted(missing))}.")


def _streams_drift(server: str, claims: Mapping[str, Any], wanted: Mapping[str, Any]) -> Iterator[Drift]:
    if missing := _subjects(wanted, "exports") - _subjects(claims, "exports"):
        yield Drift(
            "exports", f"On server {server}, the streams' account does not export {', '.join(sorted(missing))}."
        )
    has, needs = (each["nats"]["limits"]["disk_storage"] for each in (claims, wanted))
    if 0 <= has < needs:
        yield Drift("server", f"Server {server} allows the streams {has:,} bytes instead of {needs:,}.")


def _subjects(claims: Mapping[str, Any], kind: str) -> set[str]:
    return {each["subject"] for each in claims["nats"].get(kind, ())}


def _settings_drift(realm: RealmFolder, server: str, running: Mapping[str, Any]) -> Iterator[Drift]:
    """Find files of a server that have changed since the server read them."""
    number = server.rpartition("-")[2]
    if not number.isdecimal() or not 1 <= int(number) <= realm.state.servers:
        return  # An administrator has added or renamed this server.
    path = realm.server(int(number)) / "server.conf"
    changed = server_files.differing_limits(read_secret(path, "agentbus realm init makes one"), running)
    until = running.get("tls_cert_not_after")
    if until and datetime.fromisoformat(until) != end_of(realm.certificate):
        changed.append("certificate")
    if changed:
        problem = f"Server {server} runs with other settings than its files have: {', '.join(changed)}."
        yield Drift("server", problem, f"Restart it with the present files of {realm.folder / 'servers'}.")
