"""Find the settings with which one member of a realm with identities can destroy the data of other members."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._inspection._queries import CommandConnection
from agentbus._text._terminal_escaping import shell_command
from agentbus.errors import AgentBusError

from ..._output import note

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

_JWT = re.compile(r"^eyJ\S+", re.MULTILINE)


def rollup_findings(streams: Iterable[Mapping[str, Any]], site: str = "") -> Iterator[Problem]:
    """Report the streams that allow rollups. `streams` are replies to ``STREAM.INFO``."""
    for config in (stream["config"] for stream in streams if stream.get("config", {}).get("allow_rollup_hdrs")):
        where = f" at site {site}" if site else ""
        problem = f"Stream {config['name']}{where} allows rollups, so any member that writes to it can empty it."
        remedy = "Run: agentbus realm push DIR"
        if config.get("allow_msg_schedules"):
            remedy = (
                "The setting allow_msg_schedules forces rollups on, and cannot be switched off. Create the stream "
                "again, for example with agentbus backup and agentbus restore. Stop all nodes before the backup, "
                "because a restore needs empty servers and loses all later writes."
            )
        yield setup_problem("stream", problem, remedy)


async def realm_rollup_findings(link: CommandConnection, realm: RealmFolder, timeout_s: float) -> list[Problem]:
    """Report the members' streams that allow rollups, on the realm's servers and at each site."""
    from agentbus.security.enroller._stream_rollups import member_streams

    async def info(subject: str) -> dict[str, Any]:
        with suppress(AgentBusError):  # The other checks report missing permissions, servers and uplinks.
            return json.loads((await link.ask(subject, b"", None, timeout_s=timeout_s))[0])
        return {}

    findings: list[Problem] = []
    for site in ("", *sorted(realm.state.sites)):
        api = f"$JS.{site}.API" if site else "$JS.API"
        streams = await asyncio.gather(*(info(f"{api}.STREAM.INFO.{name}") for name in member_streams(realm.state)))
        if site and not all(streams):
            note(f"Site {site} did not answer, so its streams were not checked for rollups.")
        findings += rollup_findings(streams, site)
    return findings


def uplink_findings(realm: RealmFolder) -> Iterator[Problem]:
    """Report the sites whose folder has credentials with other permissions than this version gives them."""
    from agentbus.security.realm._jwt import decode
    from agentbus.security.realm._site_permissions import link_permissions

    for site in sorted(realm.state.sites):
        folder, allowed = realm.folder / "sites" / site, None
        with suppress(OSError, ValueError, LookupError, AgentBusError):
            allowed = {*decode(_JWT.findall((folder / "users.creds").read_text())[0])["nats"]["sub"]["allow"]}
        if allowed is None:
            note(f"The permissions of site {site} were not checked, because {folder / 'users.creds'} cannot be read.")
        elif allowed != {*link_permissions(realm.public.realm, site)["users"].subscribe}:
            update = shell_command("agentbus", "site", "add", realm.folder, site, "--update")
            yield setup_problem(
                "permissions",
                f"Site {site} has outdated credentials, so its members can overwrite keys in the hub's buckets, and a "
                "member at the hub can delete the site's streams.",
                f"Run {update}, copy users.creds and accounts.conf from {folder} to the site, and restart its server.",
            )
