"""This version opens the data of format version 3, and continues to work with it: ``make released``.

The release ea65d06c writes the data in each run, because sessions, tasks, tabs, outboxes and certificates expire.
"""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from agentbus import Node
from agentbus.chain import Chain, ChainPayments, reclaim
from agentbus.data import Count, ask, overlap
from agentbus.errors import BudgetExceeded
from agentbus.ledger import Key
from agentbus.market import EscrowClient, audit
from agentbus.storage import Bucket
from agentbus.votes import Charter, propose, verified_decision
from harness.local_chain import local_chain
from harness.nats_server import NatsServer, binary, free_port

from . import format3
from .format3 import Text, command, eventually
from .releases import release_variables

pytestmark = pytest.mark.timeout(600)  # The first test also waits until the data is written.


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder, release = tmp_path_factory.mktemp("format3"), Path(os.environ["AGENTBUS_RELEASED"], "ea65d06c")
    server = NatsServer(folder).start()
    try:
        with local_chain() as evm, pytest.MonkeyPatch.context() as patch:
            patch.chdir(folder)
            patch.setenv("AGENTBUS_HOME", str(folder / "home"))
            patch.setenv("LANGSMITH_TRACING", "false")
            for name in ("buyer", "seller", "absent", "office"):
                evm.client(folder / f"{name}.key")
            program = [sys.executable, format3.__file__, server.url, evm.url, binary()]
            subprocess.run(program, env=os.environ | release_variables(release), check=True)
            stored = json.loads(Path("stored.json").read_text())
            assert stored.pop("package") == str(release / "agentbus")
            server.restart(kill=False)
            yield SimpleNamespace(url=server.url, evm=evm, **stored)
    finally:
        server.kill()


async def test_a_hosted_graph_continues_with_its_state(written):
    async with Node(written.url, realm="hosting", agents=[format3.collecting_graph()]) as node:
        assert await format3.say(node, "second", "collector") == "first second"


@pytest.mark.parametrize("framework", format3.FRAMEWORKS)
async def test_a_hosted_session_continues_with_its_whole_history(written, framework):
    received = []

    async def script(messages, tools):
        received[:] = messages
        yield "Noted."

    async with format3.hosting(written.url, framework, script) as node:
        for text in ("second", "third"):
            assert await format3.say(node, text, framework) == "Noted."
    assert [(message["role"], message.get("content") or "") for message in received] == [
        ("user", 'price {"item": "tea"}'),
        ("assistant", ""),
        ("tool", "250"),
        ("assistant", "The tool said: 250"),
        ("user", "second"),
        ("assistant", "Noted."),
        ("user", "third"),
    ]
    [call] = received[1]["tool_calls"]
    assert (call["function"]["name"], json.loads(call["function"]["arguments"])) == ("price", {"item": "tea"})
    assert received[2]["tool_call_id"] == call["id"]


def summary(task):
    answer = [part["text"] for artifact in task.get("artifacts", ()) for part in artifact["parts"]]
    return task["history"][0]["parts"][0]["text"], task["status"]["state"], "".join(answer)


async def test_a_gateway_has_its_ended_tasks_and_finishes_an_open_task(written):
    tasks = written.tasks
    async with format3.gateway(written.url, stalls=False) as (node, http):
        assert [await format3.get_task(http, task) for task in tasks["ended"]] == tasks["ended"]

        async def has_ended():
            return (await format3.get_task(http, tasks["open"]))["status"]["state"] != "TASK_STATE_WORKING"

        await eventually(has_ended)
        await format3.send_task(http, "new")
        listed = await http.get("/a2a/assistant/tasks", params={"contextId": "trip", "includeArtifacts": "true"})
        assert sorted(map(summary, listed.json()["tasks"])) == [
            ("hello", "TASK_STATE_COMPLETED", "hello"),
            ("new", "TASK_STATE_COMPLETED", "new"),
            ("open", "TASK_STATE_COMPLETED", "open and finished"),
            ("refuse", "TASK_STATE_REJECTED", ""),
        ]
        # The assistant answers "session" with its session's name. A chat's content no longer leads to a stored session.
        continued = await format3.complete_chat(http, "session", tasks["chat"], "session")
        assert continued.startswith("The conversation so far:")
        assert await format3.say(node, "session", "partner") == tasks["context"] != ""


async def test_an_escrow_ledger_has_the_payment_of_a_tab_and_pays_for_another(written):
    async with format3.escrow_market(written.url) as (_, seller, anna):
        await seller.add(format3.Seller())
        client = EscrowClient(anna)
        assert (await client.balance("anna"), await client.balance("seller")) == (90, 10)
        async with format3.used_tab(anna):
            pass
        assert (await client.balance("anna"), await client.balance("seller")) == (80, 20)
        books = await audit(anna.transport, realm="escrow")
    assert (books.sound, books.issued) == (True, 100)


async def test_the_tabs_in_a_released_contract_are_collected_and_reclaimed(written):
    buyer, seller = (Chain(written.evm.url, key=Path(f"{name}.key")) for name in ("buyer", "seller"))
    before = await buyer.balance()
    assert await buyer.balance(written.tabs) == 2000
    async with Node("memory://", agents=[format3.Seller(ChainPayments(seller, written.tabs))]) as node:
        await eventually(lambda: not list(Path("seller.key.tabs").glob("*/*.json")))
        assert (await buyer.balance() - before, await buyer.balance(written.tabs)) == (990, 1000)
        async with format3.used_tab(node, payments=ChainPayments(buyer, written.tabs)) as tab:
            pass
    assert (tab.paid, await buyer.balance(written.tabs)) == (10, 1000)
    written.evm.mine(later_s=86_400)
    assert [(tab.wei, tab.returned) for tab in await reclaim(buyer, written.tabs)] == [(1000, True)]
    assert await buyer.balance(written.tabs) == 0


async def test_a_released_anchor_contract_verifies_its_log_and_advances(written, records_of):
    async def verified():
        chain = f"--rpc {written.evm.url} --anchor {written.anchor}"
        [report] = await records_of(f"audit verify anchored --key {Key.of(format3.LOG)} {chain}")
        return report["anchored"], report["findings"]

    assert await verified() == (1, [])
    office = Chain(written.evm.url, key=Path("office.key"))
    assert await format3.append_and_anchor(office, written.anchor, b"no cats") == 2
    assert await verified() == (2, [])


@pytest.mark.parametrize("store", format3.STORES)
async def test_a_decision_log_has_its_decisions_its_charter_and_its_open_proposal(written, store):
    charter = Charter.load(Path("city.toml"))
    first = verified_decision(bytes.fromhex(written.proofs[store]), charter, Text)
    assert (first.number, first.value.text, first.proposer) == (0, "first", "north")
    east = format3.Member(charter, "east")
    async with format3.council(written.url, store, charter, {"east": east}) as node:
        # East is a member only by decision 1, and the open proposal also needs the stored vote of north.
        await eventually(lambda: len(east.seen) == 2)
        await node.add(format3.Member(charter, "south"), name="south")
        assert (await propose(node, east.charter, Text(text="new"), key=format3.KEYS["east"])).number == 3
        await eventually(lambda: len(east.seen) == 3)
    assert east.seen == [
        (0, "first", ["north", "south"]),
        (2, "open", ["east", "north"]),
        (3, "new", ["east", "south"]),
    ]


async def test_owners_keep_their_answers_budgets_approvals_and_outputs(written, records_of):
    async with format3.owners(new=False) as node:
        assert (await ask(node, format3.AGES, epsilon=0.75, to="table")).values == written.ages
        with pytest.raises(BudgetExceeded):
            await ask(node, Count(), epsilon=0.250001, to="table")
        await ask(node, Count(), epsilon=0.25, to="table")
        with pytest.raises(BudgetExceeded):
            await overlap(node, ["bob", "eve"], to="list")
        assert await overlap(node, ["bob"], to="list") == {"bob"}
    table, names = [await records_of(f"data log {folder}") for folder in ("table", "list")]
    counted = [(record["kind"], record["count"]) for record in (*table[4:], *names[2:])]
    assert counted == [("repeat", 1), ("refusal", 1), ("refusal", 1)]
    del table[4:], names[2:]
    assert [(record["kind"], record.get("millionths") or record["outcome"]) for record in table] == [
        ("statistic", 750_000),
        ("program", "approved"),
        ("output", "approved"),
        ("statistic", 250_000),
    ]
    assert [(record["asker"], record["entries"]) for record in names] == [("institute", 2), ("institute", 1)]
    [shown] = await records_of(f"data show table {table[2]['id']}")
    assert (shown["asker"], shown["program"], shown["output"]) == ("institute", table[1]["program"], "result")


@pytest.mark.parametrize("kind", ["plain", "secure"])
async def test_a_hub_and_a_site_exchange_their_waiting_events_and_get_another_site(written, kind):
    shops, books = format3.Shops(kind, getattr(written, kind), binary()), {}
    async with contextlib.AsyncExitStack() as stack:
        for place in ("hub", "north"):
            books[place] = format3.Books()
            await stack.enter_async_context(shops.server(place, migrate=True))
            node = await stack.enter_async_context(shops.node(place, books[place]))
            cash = await Bucket.open(node.transport, "cash", realm="default", site=place)
            assert (await cash.get("owner")).value == place.encode()
        await node.publish(Text(text="north new"), durable=True, timeout_s=format3.WAIT_S)
        await eventually(lambda: all(len(each.booked) >= 4 for each in books.values()))
        await command("site", "add", shops.folder, "south", "--port", free_port())
        await command("site", "add", shops.folder, "north", "--update")
    assert sorted(books["hub"].booked) == ["hub waiting", "north handled", "north new", "north waiting"]
    assert sorted(books["north"].booked) == ["hub handled", "hub waiting", "north new", "north waiting"]
