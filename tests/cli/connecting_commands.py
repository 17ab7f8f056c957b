"""A call of each command that connects, and its result in a realm that has no application."""

from argparse import ArgumentParser, _SubParsersAction
from collections.abc import Iterator
from importlib import import_module
from typing import NamedTuple

from agentbus.cli._main import COMMANDS

ABSENT = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyka"
KEEPS_RUNNING = None


class Call(NamedTuple):
    """A command's arguments, its exit status, and a part of its output that needs an answer from the realm."""

    arguments: str = ""
    status: int | None = 0
    output: str = ""


WITH_IDENTITY = {
    "run": Call("house:Thermostat --set target=20", KEEPS_RUNNING, "node started"),
    "call": Call("nobody Ask", 1, "NoResponders"),
    "proto": Call("--from nobody", 1, "NoResponders"),
    "load": Call("nobody Ask --rate 1 --duration 1", 1, "NoResponders"),
    "gateway": Call("nobody --port 0", KEEPS_RUNNING, "http://"),
    "mcp": Call("nobody --log-level info", KEEPS_RUNNING, "node started"),
    "cluster": Call("", 1, "plant-3 on localhost"),
    "site ls": Call(),
    "backup": Call("identity.backup"),
    "ps": Call("", 0, "plant-3 on localhost"),
    "handlers": Call("enroller"),
    "members": Call("", 1, "NoResponders"),
    "dashboard": Call("--port 0", KEEPS_RUNNING, "Dashboard of realm plant"),
    "tap": Call("", KEEPS_RUNNING, "plant."),
    "why": Call("nobody/1/1", 1, "NoResponders"),
    "doctor": Call("", 1, "plant-3 on localhost"),
    "heal": Call("log"),
    "dead": Call("ls"),
    "turn ls": Call(),
    **{f"turn {action}": Call("nothing", 1, "TurnNotFound") for action in ("show", "retry", "dismiss", "cancel")},
    **{f"turn {action}": Call("nothing", 1, "TurnNotFound") for action in ("state", "result")},
    "turn submit": Call("nobody sell", 1, "NoResponders"),
    "turn signal": Call("nothing Decision", 1, "TurnNotFound"),
    "show": Call("nothing", 1, "TurnNotFound"),
    "durable": Call("ls"),
    "checkpoint ls": Call("nobody", 1, "has no checkpoints"),
    **{f"checkpoint {action}": Call("nobody 1", 2, "no kept checkpoint") for action in ("restore", "rm")},
    "entity ls": Call(),
    "entity keys": Call("nobody", 1, "has no entity"),
    **{f"entity {action}": Call("nobody nothing", 1, "has no entity") for action in ("show", "rm", "skip", "rm-type")},
    "session ls": Call("nobody"),
    **{f"session {action}": Call("nobody nothing", 1, "has no session") for action in ("show", "rm")},
    "budget ls": Call(),
    "budget free": Call("nothing", 0, "no ended process"),
    "approve": Call("ls", 1, "NoResponders"),
    "vote ls": Call("--charter city.toml", 1, "no clerk"),
    **{
        f"vote {vote}": Call(f"{'0' * 64} --charter city.toml --key voter.key", 1, "no clerk") for vote in ("yes", "no")
    },
    "hire ls": Call(),
    "hire account": Call("nobody", 1, "stream not found"),
    "content add": Call("house.py --replicas 2 --wait 1", 1, "of 2 stores"),
    **{f"content {action}": Call(ABSENT, 1, "Another store") for action in ("ls", "pin")},
    **{f"content {action}": Call(f"{ABSENT} -o {action}.out", 1, "Another store") for action in ("get", "export")},
    "content serve": Call("--members --port 0", KEEPS_RUNNING, "http://"),
    "data serve": Call(
        "list.csv --name data-serve --column id --asker ann --most 5 --folder owner --new", 1, "its role does not allow"
    ),
    "data ls": Call(),
    "data ask": Call("count --epsilon 1 --to nobody", 1, "NoResponders"),
    "data overlap": Call("list.csv --column id --to nobody", 1, "NoResponders"),
    "data beacon": Call("--to nobody --port 0", KEEPS_RUNNING, "http://"),
    "data run": Call("empty.wasm --to nobody --deadline 5", 1, "NoResponders"),
    "learning ls": Call(),
    "learning drop": Call("nothing", 1, "no saved run"),
}
WITH_FOLDER = {
    "doctor": Call("realm", 1, "plant-3"),
    "cluster": Call("realm", 1, "plant-3 on localhost"),
    "backup": Call("folder.backup --realm-dir realm"),
    "restore": Call("folder.backup --realm-dir realm", 1, "already"),
    "realm show": Call("realm", 0, "joined"),
    "realm change": Call("realm --entity wallet", 0, "plant-1, plant-2"),
    "realm push": Call("realm", 0, "plant-1, plant-2"),
    "realm join-token": Call("realm --agent shop --valid 1d"),
    "realm token": Call("realm new.token --node new"),
    "identity enroll": Call("new.id --joiner realm/joiner.id --token new.token"),
    "identity rotate": Call("new.id"),
    "identity revoke": Call("joined --realm-dir realm", 0, "plant-1, plant-2"),
    "realm rotate": Call("realm observer", 0, "plant-1, plant-2"),
    "realm renew": Call("realm", 0, "plant-1, plant-2"),
    "site add": Call("realm north"),
    "site rm": Call("realm north --force"),
}
"""These commands run in this order, because some use the results of others."""
NOT_CALLED = {
    "demo": "It takes no identity, and starts its own server.",
    "content unpin": "It uses the options only to choose a realm in the local store.",
    "content import": "It uses the options only to choose a realm in the local store.",
    "content why": "It reads only the local store.",
    "content verify": "It connects only if the store is damaged, and then as `content get` does.",
}
OFFLINE = {
    *("new", "server", "audit", "chain", "detect", "site init", "realm init", "vote verify"),
    *("identity new", "identity show", "identity request", "identity vouch"),
    *("content rm", "content gc", "data check", "data log", "data show"),
}
"""The commands that are not clients of a broker."""


def all_commands() -> Iterator[tuple[str, ArgumentParser]]:
    """Yield the name and the parser of every command or subcommand."""
    for name in COMMANDS:
        parser = ArgumentParser()
        import_module(f"agentbus.cli.commands._{name}").configure(parser)
        groups = [action for action in parser._actions if isinstance(action, _SubParsersAction)]
        if groups:
            yield from ((f"{name} {word}", own) for word, own in groups[0].choices.items())
        else:
            yield name, parser
