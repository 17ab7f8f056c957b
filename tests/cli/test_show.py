"""``agentbus show``, and the subcommands of ``agentbus turn`` that use a handle, on a real server."""

from functools import partial

import pytest

from agentbus import Node
from agentbus._lowlevel import bus_of
from agentbus._lowlevel.turns import OwnerSpeaker, submit_request
from agentbus.entities import read_timeline
from agentbus.errors import Unauthorized
from agentbus.users import User
from harness.waiting import poll_until
from tests.cli.commands import agentbus
from tests.entities.test_timelines import Orders, Paid
from tests.security.realm.conftest import world, worlds  # noqa: F401
from tests.storage.turns.documents import Classifier, Decision, Document, Documents

pytestmark = pytest.mark.slow


async def output(where, *words):
    ended = await agentbus(*words, "--json", *where)
    assert ended.status == 0, ended.err
    [printed] = ended.objects
    return printed


async def failure(where, *words):
    ended = await agentbus(*words, *where)
    assert ended.status != 0
    return ended.err


async def is_parked(turn):
    return (await turn.timeline()).activity == "parked"


@pytest.mark.extended
async def test_operator_submits_signals_and_reads_a_turn_and_an_observer_sees_nothing(world, tmp_path):  # noqa: F811
    for role in ("operator", "observer"):
        world.credentials(role, role, ()).save(tmp_path / role)
    operator = ("--identity", str(tmp_path / "operator"))
    run, fail = partial(output, operator), partial(failure, operator)
    agents = {"documents": Documents(), "classifier": Classifier()}
    async with world.enroller():
        async with world.node("office", agents, names=tuple(agents)) as node:
            submit = ("turn", "submit", "documents", "process", '{"text": "letter"}', "--id", "D3")
            assert await run(*submit) == {"id": "D3", "outcome": "submitted"}
            await poll_until(partial(is_parked, node.turn(Documents.process, to="documents", id="D3")))
            assert await run("turn", "state", "D3") == {"id": "D3", "status": "running", "parts": []}
            assert "and continues" in await fail("turn", "result", "D3", "--timeout", "50ms")
            assert "Its signals are: documents.Decision" in await fail("turn", "signal", "D3", "Document")
            assert "methods are: process" in await fail("turn", "submit", "documents", "echo")
            await run("turn", "signal", "D3", "Decision", '{"label": "invoice"}')
            assert await run("turn", "result", "D3") == {"label": "invoice"}
            assert "has completed" in await fail("turn", "signal", "D3", "Decision")

            shown = await run("show", "D3")
            assert (shown["status"], shown["input"]) == ("completed", {"text": "letter"})
            assert "secret" not in str(shown)
            assert {"name": "secret label"} in [
                each.get("value") for each in (await run("show", shown["id"], "--results"))["entries"]
            ]
            text = (await agentbus("show", "D3", *operator)).out
            assert 'winners ["classifier"]' in text
            refusal = await agentbus("show", "D3", "--identity", str(tmp_path / "observer"))
            assert (refusal.out, "Use an operator's identity" in refusal.err) == ("", True)
        assert "letter" in str((await run("show", "D3"))["input"]["fields"])
        assert "invoice" in str(await run("turn", "result", "D3"))
        assert "is not running" in await fail(*submit)


@pytest.mark.extended
async def test_one_id_of_several_things_is_an_error_that_names_them(server, realm):
    where = ("--url", server.url, "--realm", realm)
    run, fail = partial(output, where), partial(failure, where)
    async with Node(server.url, realm=realm, agents=[Orders()]) as node:
        assert "no stored turn, request or key has the id 'o-1'" in await fail("show", "o-1")
        await node.publish(Paid(order="o-1", cents=5), durable=True)

        async def is_paid():
            return 'state    {"cents": "5"}' in (await agentbus("show", "o-1", *where)).out

        await poll_until(is_paid)
        await node.submit(Documents.process, Document(), to="documents", id="o-1")
        assert "of documents.process, a key of orders" in await fail("show", "o-1")
        assert (await run("show", "o-1", "--only", "turn"))["status"] == "waiting"
        key = await run("show", "o-1", "--agent", "orders")
        assert [(each["kind"], each["value"]) for each in key["entries"]] == [
            ("event", {"order": "o-1", "cents": "5"}),
            ("reminder", {"text": "ship"}),
        ]
        assert (await agentbus("entity", "rm", "orders", "o-1", *where)).status == 0
        assert (await run("show", "o-1", "--only", "key"))["status"] == "absent"


async def test_operator_signals_the_turn_of_one_user_only_by_an_unambiguous_id(server, realm):
    where = ("--url", server.url, "--realm", realm)
    async with Node(server.url, realm=realm, agents=[Documents(), Classifier()]) as node:
        bus_of(node).users.gateways["web"] = True
        turns = []
        for name in ("anna", "bert"):
            user = OwnerSpeaker(node, User("web", name))
            await submit_request(user, "documents", "process", Document(), "7")
            turns.append(user.turn(Documents.process, to="documents", id="7"))
            await poll_until(partial(is_parked, turns[-1]))
        assert "matches several turns" in await failure(where, "turn", "signal", "7", "Decision")
        await output(where, "turn", "signal", (await turns[1].timeline()).id, "Decision", '{"label": "b"}')
        assert await turns[1].result() == Decision(label="b")
        assert await is_parked(turns[0])


async def test_doctor_lists_dead_letters_beside_failed_turns(server, realm):
    documents = Documents()
    documents.is_broken = True
    async with Node(server.url, realm=realm, agents=[documents, Classifier(), Orders()]) as node:
        turn = await node.submit(Documents.process, Document(), to="documents")
        await turn.signal(Decision())
        await node.publish(Paid(order="o-1", cents=-1), durable=True)

        async def lists_both():
            out = (await agentbus("doctor", "--url", server.url, "--realm", realm)).out
            return "Turns of documents.process have failed" in out and "orders.paid has dead letters (1 letter)" in out

        await poll_until(lists_both)


async def test_key_is_read_by_an_operator_and_by_its_entity_but_by_no_other_agent(worlds, tmp_path):  # noqa: F811
    world = worlds(entities=("orders",))  # noqa: F811
    world.credentials("admin", "operator", ()).save(tmp_path / "admin")
    operator = ("--identity", str(tmp_path / "admin"))
    async with (
        world.enroller(),
        world.node("shop", {"orders": Orders()}, names=("orders",)) as shop,
        world.node("web") as web,
    ):
        await web.publish(Paid(order="o-1", cents=5), durable=True)

        async def is_paid():
            return (await read_timeline(shop, "orders", "o-1")).state == Paid(cents=5)

        await poll_until(is_paid)
        own = await read_timeline(shop, "orders", "o-1")
        assert own.gaps == ("Dead letters are not shown, because only an operator may read them.",)
        shown = await output(operator, "show", "o-1")
        assert (shown["state"], shown["entries"][0]["node"], shown["gaps"]) == ({"cents": "5"}, "web", [])
        with pytest.raises(Unauthorized, match="may not read the entity"):
            await read_timeline(web, "orders", "o-1")
