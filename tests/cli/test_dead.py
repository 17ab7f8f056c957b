"""``agentbus dead``: what was given up is shown with its reason, given back, and dropped."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Message, Node, on
from agentbus.declared._class_parser import number_of
from agentbus.errors import ConfigurationError
from agentbus.transport import StreamLimits
from harness.nats_server import NatsServer
from harness.realm_servers import World
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.declared.test_changed_types import declare
from tests.entities.expired_letter import expired_letter
from tests.security.realm.conftest import world, worlds  # noqa: F401


class Shop(Agent):
    """Packs nothing until it is mended."""

    def __init__(self) -> None:
        self.mended = False
        self.packed: list[str] = []

    @on(StringValue, durable="orders", max_deliver=1)
    async def pack(self, order: StringValue, ctx: Context) -> None:
        if not self.mended:
            raise ValueError("no box\nis left")
        self.packed.append(order.value)


@pytest.mark.slow
async def test_letters_are_shown_given_back_and_dropped(server: NatsServer, realm: str) -> None:
    shop, where = Shop(), ("--url", server.url, "--realm", realm)
    async with Node(server.url, realm=realm, agents=[shop]) as node:
        for value in ("a", "b", "c"):
            await node.publish(StringValue(value=value), topic="north", durable=True)
        await until(lambda: node.agent_statistics("shop").behaviors["pack"].dead_lettered == 3)
        listed = await agentbus("dead", "ls", *where)
        head, *rows = listed.out.splitlines()
        assert head.split() == ["N", "TIME", "DURABLE", "TYPE", "BEHAVIOR", "ATTEMPTS", "REASON"]
        assert len(rows) == 3
        assert all(row.endswith("ValueError: no box is left") and " orders " in row for row in rows)
        numbers = [letter["number"] for letter in (await agentbus("dead", "ls", "--json", *where)).objects]
        words = ("--import", "google.protobuf.wrappers_pb2", "--json", *where)
        (shown,) = (await agentbus("dead", "show", str(numbers[1]), *words)).objects
        assert shown["messages"][0]["message"] == "b"
        assert shown["behavior"] == "shop.pack"
        assert (await agentbus("dead", "drop", str(numbers[0]), *where)).out == f"{numbers[0]} dropped\n"
        shop.mended = True
        assert len((await agentbus("dead", "retry", "--all", "--json", *where)).objects) == 2
        await until(lambda: sorted(shop.packed) == ["b", "c"])
        assert (await agentbus("dead", "ls", "--json", *where)).objects == []
        gone = await agentbus("dead", "retry", str(numbers[0]), *where)
        assert gone.status == 1
        assert f"there is no dead letter {numbers[0]}" in gone.err


class Office(Agent):
    """Two handlers read the same type, so that a letter that is sent to the wrong one would be handled there."""

    def __init__(self) -> None:
        self.is_broken = True
        self.done: list[str] = []

    @on(StringValue, topic="north", durable="mails", max_deliver=1)
    async def mail(self, event: StringValue, ctx: Context) -> None:
        self.do(f"mail {event.value}")

    @on(StringValue, topic="south", durable="payouts", max_deliver=1)
    async def pay(self, event: StringValue, ctx: Context) -> None:
        self.do(f"pay {event.value}")

    def do(self, work: str) -> None:
        if self.is_broken:
            raise KeyError("a setting is missing")
        self.done.append(work)


@pytest.fixture
async def office(server: NatsServer, realm: str):
    """Letter 1 belongs to `mails`, letter 2 belongs to `payouts`, and letter 3 records no durable name."""
    agent = Office()
    async with Node(server.url, realm=realm, agents=[agent], durable=StreamLimits(max_bytes=1 << 20)) as node:
        for topic, behavior in (("north", "mail"), ("south", "pay")):
            await node.publish(StringValue(value=topic), topic=topic, durable=True)
            await until(lambda name=behavior: node.agent_statistics("office").behaviors[name].dead_lettered == 1)
        body = StringValue(value="old").SerializeToString()
        await node.transport.store(f"{realm}.dead.google-protobuf-StringValue.south", body, message_id="old")
        agent.is_broken = False

        async def dead(*words: str):
            ended = await agentbus("dead", *words, "--url", server.url, "--realm", realm)
            return ended, [letter.number for letter in await node.dead_letters.ls()]

        yield agent, node, dead


async def test_durable_name_selects_the_letters_to_retry(office) -> None:
    agent, _, dead = office
    ended, left = await dead("retry", "--all", "--durable", "mails")
    assert (ended.status, ended.out, left) == (0, "1 given back\n", [2, 3])
    await until(lambda: agent.done == ["mail north"])


async def test_durable_name_selects_the_letters_to_list_and_drop(office) -> None:
    _, _, dead = office
    listed, _ = await dead("ls", "--json", "--durable", "payouts")
    assert [letter["number"] for letter in listed.objects] == [2]
    assert (await dead("drop", "--all", "--durable", "payouts"))[1] == [1, 3]
    assert (await dead("drop", "--all"))[1] == []


async def test_retry_of_all_letters_skips_a_letter_without_a_name(office) -> None:
    agent, _, dead = office
    ended, left = await dead("retry", "--all")
    assert (ended.status, left) == (0, [3])
    assert "Dead letter 3 was skipped" in ended.err
    ended, left = await dead("retry", "3", "--durable", "payouts")
    assert (ended.status, left) == (0, [])
    await until(lambda: sorted(agent.done) == ["mail north", "pay old", "pay south"])


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("retry --all --durable mail", "Choose one of these names: mails, payouts."),
        ("drop --all --durable mail", "no dead letter belongs to the durable name 'mail'"),
        ("retry 1 2 --durable mails", "dead letter 2 belongs to the durable name 'payouts'"),
        ("drop 1 2 --durable mails", "dead letter 2 belongs to the durable name 'payouts'"),
        ("retry 3", "dead retry 3 --durable NAME"),
        ("retry 3 --durable nobody", "no handler with the durable name 'nobody' reads"),
        ("retry 3 --durable mails", "no handler with the durable name 'mails' reads"),
    ],
)
async def test_wrong_durable_name_changes_no_letter(office, words: str, cause: str) -> None:
    _, _, dead = office
    ended, left = await dead(*words.split())
    assert (ended.status, left) == (1, [1, 2, 3])
    assert cause in ended.err


@pytest.mark.parametrize("command", ["drop", "retry"])
@pytest.mark.parametrize(
    ("words", "cause"), [(["--durable", ""], "is empty"), (["--durable=mails", "--durable=payouts"], "given twice")]
)
async def test_empty_or_repeated_durable_name_changes_no_letter(office, command, words, cause) -> None:
    _, _, dead = office
    ended, left = await dead(command, "--all", *words)
    assert (ended.status, left) == (2, [1, 2, 3])
    assert cause in ended.err


async def test_letter_is_not_sent_to_another_handler_from_python(office) -> None:
    _, node, _ = office
    with pytest.raises(ConfigurationError, match="belongs to the durable name 'payouts'"):
        await node.dead_letters.retry(2, durable="mails")
    assert len(await node.dead_letters.ls()) == 3


@pytest.mark.slow
async def test_letter_with_an_expired_receipt_is_retried_only_by_force(server: NatsServer, realm: str) -> None:
    where = ("--url", server.url, "--realm", realm)
    async with expired_letter(server.url, realm) as retried:
        refused = await agentbus("dead", "retry", "--all", *where)
        assert refused.status == 1
        assert "journal.Read to 'journal'" in refused.err
        await until(lambda: retried == ["harmless"])
        assert (await agentbus("dead", "retry", "--all", "--force", *where)).status == 0
        await until(lambda: retried == ["harmless", "refund"])


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("ls", "3"), "agentbus dead show 3"),
        (("show",), "show needs the number of one dead letter"),
        (("drop", "1", "--as-new"), "--as-new applies only to retry"),
        (("ls", "--recorded"), "--recorded applies only to retry"),
        (("retry", "1", "--recorded", "--as-new"), "not allowed with"),
        (("drop", "1", "--force"), "--force applies only to retry"),
        (("retry",), "agentbus dead retry --all"),
        (("drop", "1", "--all"), "agentbus dead drop --all"),
        (("ls", "--all"), "--all goes with retry and drop"),
    ],
)
async def test_wrong_words_are_told_with_the_right_ones(words: tuple[str, ...], told: str) -> None:
    done = await agentbus("dead", *words)
    assert done.status == 2
    assert told in done.err


class Placed(Message, package="letters"):
    customer: str
    quantity: int


class Mailer(Agent):
    @on(Placed, durable="mail", max_deliver=1)
    async def mail(self, placed: Placed, ctx: Context) -> None:
        raise KeyError("no address")


@pytest.mark.slow
async def test_show_prints_field_names_whenever_a_running_agent_knows_the_type(server: NatsServer, realm: str) -> None:
    show = ("dead", "show", "1", "--url", server.url, "--realm", realm)
    named = '{"customer": "ann", "quantity": "2"}'

    async def shown() -> object:
        return json.loads((await agentbus(*show)).out.splitlines()[-1])

    async with Node(server.url, realm=realm, agents=[Mailer()]) as node:
        await node.publish(Placed(customer="ann", quantity=2), durable=True)
        await until(lambda: node.agent_statistics("mailer").behaviors["mail"].dead_lettered == 1)
        assert await shown() == json.loads(named)
    async with Node(server.url, realm=realm, agents=[Shop()]):  # its process has the type, but no handler for it
        assert await shown() == json.loads(named)
    alone = await agentbus(*show)
    assert alone.status == 0
    assert "ann" in alone.out
    assert "give --import MODULE" in alone.err


async def test_an_event_whose_field_changed_its_type_becomes_a_letter(server: NatsServer, realm: str) -> None:
    earlier = declare(customer=str, quantity=str)(customer="ann", quantity="two").SerializeToString()
    async with Node(server.url, realm=realm, agents=[Mailer()]) as node:
        await node.transport.store(node.subjects.durable("letters.Placed"), earlier, message_id="earlier")
        await until(lambda: node.agent_statistics("mailer").behaviors["mail"].dead_lettered == 1)
        shown = await agentbus("dead", "show", "1", "--json", "--url", server.url, "--realm", realm)
    (letter,) = shown.objects
    assert "letters.Placed.quantity was written as a string" in letter["reason"]
    assert letter["messages"][0]["message"] == {"customer": "ann"}
    assert letter["messages"][0]["unknown_fields"] == [[number_of("quantity"), "text", "two"]]


@pytest.mark.slow
async def test_show_prints_field_names_in_a_realm_with_identities(world: World, tmp_path: Path) -> None:  # noqa: F811
    world.credentials("admin", "operator").save(tmp_path / "admin.id")
    async with world.enroller(), world.node("shop", {"mailer": Mailer()}) as node:
        await node.publish(Placed(customer="ann"), durable=True)
        await until(lambda: node.agent_statistics("mailer").behaviors["mail"].dead_lettered == 1)
        shown = await agentbus("dead", "show", "1", "--identity", str(tmp_path / "admin.id"))
    assert shown.out.splitlines()[-1] == '{"customer": "ann"}'


async def test_show_knows_the_well_known_types_without_a_running_agent(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents=[Shop()]) as node:
        await node.publish(StringValue(value="tea"), durable=True)
        await until(lambda: node.agent_statistics("shop").behaviors["pack"].dead_lettered == 1)
    shown = await agentbus("dead", "show", "1", "--url", server.url, "--realm", realm)
    assert shown.out.splitlines()[-2:] == ["ValueError", '"tea"']
