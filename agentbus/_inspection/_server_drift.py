"""Find the differences between the running servers and the realm's folder. This module needs the extra ``security``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from .._text._terminal_escaping import shell_command
from ..security._nkeys import Kind
from ..security.realm._jwt import decode, revocations
from ..security.realm._operator_folder import RealmFolder
from ..security.realm._server_folders import host_of
from ..security.realm._server_push_and_drift import ask_servers, missing_servers, settings_drift
from ._problem_tracking import Problem, setup_problem


async def server_drift(realm: RealmFolder, now_s: int, timeout_s: float) -> list[Problem]:
    """Ask all servers for their accounts and settings. Raises `NotConnected` if no server answers."""
    accounts = (realm.public.account, realm.offline("streams", Kind.ACCOUNT).public)
    subjects = ["$SYS.REQ.SERVER.PING.VARZ", *(f"$SYS.REQ.ACCOUNT.{account}.INFO" for account in accounts)]
    settings, users, streams = await ask_servers(realm, subjects, now_s, timeout_s)
    wanted_users, wanted_streams = decode(realm.account_jwt(now_s)), decode(realm.streams_jwt(now_s))
    hosts = {realm.state.server_name(number): host_of(url) for number, url in realm.state.server_urls.items()}
    found = [
        Problem(key=f"server/{name}", title=f"Server {name} does not answer", own_remedy=f"Start it on {hosts[name]}.")
        for name in missing_servers(realm, [*settings])
    ]
    push = f"Run: {shell_command('agentbus', 'realm', 'push', realm.folder)}"
    for name in sorted(settings):
        if drift := settings_drift(realm, name, settings[name]):
            found.append(setup_problem("server", *drift))
        if jwt := users.get(name, {}).get("jwt"):
            found += _users_drift(name, decode(jwt), wanted_users, push)
        if jwt := streams.get(name, {}).get("jwt"):
            found += _streams_drift(name, decode(jwt), wanted_streams, push)
    return found


def _users_drift(server: str, claims: Mapping[str, Any], wanted: Mapping[str, Any], push: str) -> Iterator[Problem]:
    scopes = {scope["key"]: scope["template"] for scope in claims["nats"].get("signing_keys", ())}
    roles = {scope["role"] for scope in wanted["nats"]["signing_keys"] if scopes.get(scope["key"]) != scope["template"]}
    if roles:
        yield setup_problem(
            "permissions", f"Server {server} has outdated permissions for the roles {', '.join(sorted(roles))}.", push
        )
    if missing := revocations(wanted).keys() - revocations(claims).keys():
        yield setup_problem(
            "permissions", f"Server {server} still accepts revoked keys: {', '.join(sorted(missing))}.", push
        )
    if missing := _subjects(wanted, "imports") - _subjects(claims, "imports"):
        yield setup_problem(
            "exports", f"On server {server}, the nodes' account does not import {', '.join(sorted(missing))}.", push
        )


def _streams_drift(server: str, claims: Mapping[str, Any], wanted: Mapping[str, Any], push: str) -> Iterator[Problem]:
    if missing := _subjects(wanted, "exports") - _subjects(claims, "exports"):
        yield setup_problem(
            "exports", f"On server {server}, the streams' account does not export {', '.join(sorted(missing))}.", push
        )
    has, needs = (each["nats"]["limits"]["disk_storage"] for each in (claims, wanted))
    if 0 <= has < needs:
        yield setup_problem("server", f"Server {server} allows the streams {has:,} bytes instead of {needs:,}.", push)


def _subjects(claims: Mapping[str, Any], kind: str) -> set[str]:
    return {each["subject"] for each in claims["nats"].get(kind, ())}
