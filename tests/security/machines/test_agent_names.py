"""No node gets the name of another node's agent, whichever comes first."""

import pytest

from agentbus import Agent, Node
from agentbus.cli.commands._realm._members import known_members
from agentbus.errors import Conflict, NotConnected, Refused, Unauthorized
from agentbus.security import Identity, KeyPair
from agentbus.security._name_reservations import NameReservations
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, _server_config, create, serve_realm
from harness.machine_fleet import Fleet, eventually, now
from harness.nats_server import free_port

from .test_members_and_tokens import fleet as fleet  # noqa: PLC0414

pytestmark = pytest.mark.slow

LONG_NAMES = [f"{number:036}" for number in range(64)]


class Idle(Agent):
    pass


async def wait_until_reserved(fleet, name):
    await eventually(lambda: known_members(fleet.realm), lambda known: any(name in m.hosted for m in known.admitted))


@pytest.mark.parametrize("pushed", ["before", "after", "never"])
async def test_node_for_any_agent_reserves_the_names_that_it_hosts(fleet, monkeypatch, pushed):
    monkeypatch.setattr("agentbus.security._name_reservations.TIMEOUT_S", 60)
    held = fleet.by_hand("anything", "agent", "*")
    if pushed == "before":
        await fleet.share()
    limited = await fleet.join("early", "greeter")
    await fleet.join("shop", "shop")
    async with Node(identity=Identity(held), agents={"billing": Idle(), "shop": Idle()}) as node:
        await node.add(Idle(), name="vault")
        with pytest.raises(Unauthorized, match="name of node 'early'"):
            await node.add(Idle(), name="early")
        with pytest.raises(Refused, match="can reserve names"):
            await NameReservations(lambda: limited, now)._request(node, ["greeter"])
    if pushed == "after":
        await fleet.share()
        assert next(each for each in (await known_members(fleet.realm)).admitted if each.hosted).votes_from_s
    await fleet.renew(held, fresh=KeyPair.create())
    for name in ("billing", "vault"):
        with pytest.raises(Refused, match="agent of node 'anything'"):
            await fleet.join(name, "greeter")
    assert (await fleet.join("billing", "billing")).enrolled.node == "billing"


async def test_names_are_reserved_once_an_enroller_runs(tmp_path):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), ports=[free_port()])
    fleet = Fleet(tmp_path, realm=realm)

    def enroller():
        return Node(identity=Identity.load(realm.enroller / "enroller.id"), agents=[Enroller(realm.enroller)])

    async with serve_realm(realm, now_s=now()):
        async with enroller():
            for name in ("first", "second", "early"):
                await fleet.admitted(name, "greeter")
                with pytest.raises(Conflict, match=f"name of node '{name}'"):
                    fleet.by_hand("office", "agent", name)
        with pytest.raises(Conflict, match="name of node 'early'"):
            fleet.by_hand("office", "agent", "early")
        identity = Identity(fleet.by_hand("anything", "agent", "*"))
        async with Node(identity=identity, agents={"early": Idle(), "vault": Idle()}), enroller():
            await wait_until_reserved(fleet, "vault")


async def test_identity_with_many_long_names_connects(fleet):
    async with Node(identity=Identity(await fleet.join("big", *LONG_NAMES)), agents={LONG_NAMES[0]: Idle()}) as node:
        assert [*node.cells] == LONG_NAMES[:1]


@pytest.mark.extended
async def test_identity_that_is_too_long_for_an_older_server_names_the_setting(tmp_path, monkeypatch):
    monkeypatch.setattr(_server_config, "_CONTROL_LINE_BYTES", 4096)
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), ports=[free_port()])
    identity = Identity(Fleet(tmp_path, realm=realm).by_hand("big", "agent", *LONG_NAMES))
    async with serve_realm(realm, now_s=now()):
        with pytest.raises(NotConnected, match="longer than its max_control_line"):
            await Node(identity=identity).start()
