"""List the checkpoints of an agent, and restore or delete one that was kept from an earlier checkpoint_version.

'ls' shows when each checkpoint was saved or kept.

Before 'restore', stop all copies of the agent, including standbys. The replaced checkpoint is kept. The agent then
replays the durable events since the restored checkpoint, but other changes are lost.
See docs/guides/changing-entities.md.

With identities, use an operator's identity. With sites, connect to the agent's site.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import AsyncGenerator, Collection
from contextlib import asynccontextmanager
from datetime import UTC, datetime

from agentbus._inspection._discovery import Census, read_services
from agentbus._support._subjects import check_name
from agentbus.entities._singletons._restoring import Rollback
from agentbus.errors import AgentNotFound, Conflict, Refused, StorageFull, Unauthorized
from agentbus.storage import Bucket
from agentbus.transports._domains import DomainTransport

from .._broker_connection import a_node, linked
from .._common_options import Subcommand, add_link, add_subcommands, blocking
from .._error_output import UsageError
from .._output import line, note, record, table

COLUMNS = ("CHECKPOINT", "VERSION", "BYTES", "STORED")
DISCOVERY_S = 1.0


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, SUBCOMMANDS)


def execute(arguments: Namespace) -> int:
    return SUBCOMMANDS[arguments.act].execute(arguments)


def _add_agent(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="the name of the agent")
    parser.add_argument(
        "--bucket", default="checkpoints", metavar="NAME", help="the agent's checkpoint_bucket (default: checkpoints)"
    )
    add_link(parser)


def _add_checkpoint(parser: ArgumentParser) -> None:
    _add_agent(parser)
    parser.add_argument(
        "checkpoint",
        metavar="CHECKPOINT",
        help="a kept checkpoint from 'ls', or a version such as v1 if that version has only one kept checkpoint",
    )


def _add_restore(parser: ArgumentParser) -> None:
    _add_checkpoint(parser)
    parser.add_argument("--force", action="store_true", help="restore even if the later events cannot be repeated")


@asynccontextmanager
async def _opened(arguments: Namespace) -> AsyncGenerator[tuple[Rollback, str]]:
    """Yield the agent's checkpoints, and the site that stores them."""
    agent, name = check_name(arguments.agent, "agent"), check_name(arguments.bucket, "bucket")
    async with a_node(arguments) as node:
        transport, realm = node.transport, node.subjects.realm
        try:
            if isinstance(transport, DomainTransport) and not await transport.stream_layout(f"KV_{realm}_{name}"):
                raise _no_checkpoints(arguments)
            bucket = await Bucket.open(transport, name, realm=realm, site=node.site)
            yield Rollback(node.bus, bucket, agent, node.streams.log), node.site
        except Unauthorized:
            raise Unauthorized(
                f"this identity may not use the checkpoints in the bucket {name!r}. The command needs the operator "
                "role, and a bucket that the realm declares."
            ) from None


def _no_checkpoints(arguments: Namespace) -> AgentNotFound:
    return AgentNotFound(
        f"agent {arguments.agent!r} has no checkpoints in the bucket {arguments.bucket!r}. Check the agent's name, "
        "--realm and --bucket."
    )


def _chosen(arguments: Namespace, labels: Collection[str]) -> str:
    wanted = arguments.checkpoint
    found = [label for label in labels if wanted in (label, label.partition("-")[0])]
    if len(found) == 1:
        return found[0]
    problem = "several kept checkpoints of" if found else "no kept checkpoint"
    remedy = f"Choose one of: {', '.join(found or labels)}" if labels else "Check the agent's name and --bucket"
    raise UsageError(f"agent {arguments.agent!r} has {problem} {wanted!r}. {remedy}")


async def _list(arguments: Namespace) -> None:
    async with _opened(arguments) as (checkpoints, _):
        saved_s, heads = await checkpoints.read_current(), await checkpoints.kept.heads()
    if checkpoints.current is not None:
        heads["current"] = checkpoints.current.head, saved_s
    if not heads:
        raise _no_checkpoints(arguments)
    rows: list[tuple[str, ...]] = []
    for label, (head, time_s) in reversed(heads.items()):
        time = datetime.fromtimestamp(time_s, UTC)
        if arguments.json:
            record({"checkpoint": label, "version": head.version, "bytes": head.length, "stored": time.isoformat()})
        else:
            rows.append((label, str(head.version), str(head.length), f"{time.astimezone():%Y-%m-%d %H:%M:%S}"))
    if rows:
        table(COLUMNS, rows, ("VERSION", "BYTES"))


async def _check_stopped(arguments: Namespace, site: str) -> None:
    """A copy that does not answer loses its partition in the restore, and continues from the restored state."""
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        replies = await link.collect("$SRV.INFO", timeout_s=DISCOVERY_S, census=Census(), required=True)
    nodes = {
        each.node
        for each in read_services(replies, ())
        if (each.realm, each.name) == (arguments.realm, arguments.agent)
        and each.site in ("", site)
        and each.state not in ("failed", "stopped")
    }
    if nodes:
        raise Refused(
            f"agent {arguments.agent!r} is still hosted on {', '.join(sorted(nodes))}. Stop all of its copies first, "
            "including standbys."
        )


async def _restore(arguments: Namespace) -> None:
    async with _opened(arguments) as (checkpoints, site):
        heads = await checkpoints.kept.heads()
        label = _chosen(arguments, heads)
        kept = await checkpoints.kept.read(label, heads[label][0])
        await checkpoints.read_current()
        await _check_stopped(arguments, site)
        if obstacle := await checkpoints.obstacle(kept):
            problem = f"the durable events since {label} cannot be repeated, because {obstacle}."
            if not arguments.force:
                raise Refused(f"{problem} Add --force to restore the checkpoint anyway.")
            note(f"Warning: {problem}")
        try:
            replaced = await checkpoints.put_back(kept)
        except Conflict:
            raise Refused(
                f"agent {arguments.agent!r} has just saved a checkpoint. Stop all of its copies, and try again."
            ) from None
        except StorageFull:
            raise StorageFull(
                f"the bucket {arguments.bucket!r} has no room for both checkpoints. Enlarge it with `agentbus cluster "
                "--max-bytes`, or delete a kept checkpoint with `agentbus checkpoint rm`."
            ) from None
    if arguments.json:
        record({"agent": arguments.agent, "restored": label, "kept": replaced, "repeatable": not obstacle})
    else:
        line(f"Restored {label}." + f" The replaced checkpoint is kept as {replaced}." * bool(replaced))


async def _remove(arguments: Namespace) -> None:
    async with _opened(arguments) as (checkpoints, _):
        label = _chosen(arguments, await checkpoints.kept.heads())
        await checkpoints.kept.delete(label)
    if arguments.json:
        record({"agent": arguments.agent, "deleted": label})
    else:
        line(f"Deleted {label}.")


SUBCOMMANDS = {
    "ls": Subcommand(summary="list the checkpoints of an agent", configure=_add_agent, execute=blocking(_list)),
    "restore": Subcommand(summary="restore a kept checkpoint", configure=_add_restore, execute=blocking(_restore)),
    "rm": Subcommand(summary="delete a kept checkpoint", configure=_add_checkpoint, execute=blocking(_remove)),
}
