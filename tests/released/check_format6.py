"""This version opens the data of format version 6, and continues to work with it: ``make released``.

The release 9c994d1a writes the data in each run, because receipts, turns and identities expire.
"""

import pytest

from agentbus import Node
from agentbus.errors import Refused
from agentbus.security.approvals import Approvals
from harness.machine_fleet import eventually
from harness.waiting import until
from tests.security.approvals.refunds import outcome
from tests.security.approvals.world import ANNA, say, waiting

from . import format6
from .format5 import WAIT_S, command, office
from .format6 import Accounts, Riders, balances, bill, deposit, sell
from .releases import ReleasedRealm, run_writer, source_of

pytestmark = pytest.mark.usefixtures("working_directory")


def run_release(*arguments):
    return run_writer(source_of("9c994d1a"), format6, *arguments)


def store(server, kind, *arguments):
    """Let the release store one kind of data, and restart the server, so that the data comes from the disk."""
    stored = run_release(kind, server.url, *arguments)
    server.restart(kill=False)
    return stored


async def check_request_receipts(node):
    assert await deposit(node, "requests", 5, id="accepted") == 5
    with pytest.raises(Refused, match="too low"):
        await deposit(node, "requests", -8, id="refused")
    assert await balances(node, "requests") == {"requests": 15}


async def check_fees(url, stored):
    accounts = Accounts()
    relay = format6.Relay()
    billed = ("handled", "waiting", "outbox", "dead", "reminded")
    async with office(url, Riders(), accounts, relay) as node, format6.admin(url) as operator:
        await check_request_receipts(node)
        await until(lambda: "outbox" in accounts.idempotency_keys)
        assert await balances(node, *billed) == {"handled": 1, "waiting": 1, "outbox": 1, "dead": 0, "reminded": 0}

        for letter in await operator.dead_letters.ls():
            await operator.dead_letters.retry(letter.number)
        await until(lambda: relay.idempotency_key and {"dead", "reminded"} <= accounts.idempotency_keys.keys())
        assert [accounts.idempotency_keys["dead"], relay.idempotency_key] == stored.idempotency_keys
        assert await balances(node, "relayed") == {"relayed": 1}

        # The first rider repeats the fees that she has paid before the upgrade, and the second rider is new.
        for rider, units in (("ann", 1), ("dora", 2)):
            for account in billed:
                await bill(node, rider, account)
            assert await balances(node, *billed) == dict.fromkeys(billed, units)
        assert await operator.dead_letters.ls() == []


@pytest.mark.extended
async def test_receipts_outboxes_and_dead_letters_continue_exactly_after_a_crash(server):
    await check_fees(server.url, store(server, "fees", "crash"))


async def test_receipts_outboxes_and_dead_letters_continue_exactly_from_a_backup(server, tmp_path_factory):
    stored = run_release("fees", server.url, "backup")
    server.kill()
    server.folder = tmp_path_factory.mktemp("empty")
    server.start()
    await command(f"restore fees.backup --url {server.url}")
    await check_fees(server.url, stored)


async def test_receipts_outboxes_and_dead_letters_continue_exactly_after_a_crash_with_identities():
    realm = ReleasedRealm()
    run_release("realm", realm.url)
    with realm.server():
        stored = run_release("signed_fees", realm.url)
        async with realm.upgraded():
            await check_fees(realm.url, stored)


async def city_balance_after(node, *riders):
    for rider in riders:
        await bill(node, rider, "city")
    return await deposit(node, "city", 0)


async def test_a_fee_that_the_release_has_handled_counts_once_if_the_log_holds_it_twice(server):
    store(server, "city_fees")
    async with Node(server.url, agents=[Riders(), Accounts()]) as node:
        # After a restore, the log can hold an event twice.
        event = await node.transport.last(node.streams.log, node.bus.subjects.durable("format6.Fee", ""))
        await node.transport.store(event.subject, event.body, message_id="repeated")
        assert await city_balance_after(node, "ann", "cy") == 2


async def test_dedupe_that_is_added_with_the_upgrade_merges_with_the_events_that_the_release_has_handled(server):
    store(server, "city_fees")
    async with Node(server.url, agents={"riders": Riders(), "accounts": format6.MergingAccounts()}) as node:
        assert await city_balance_after(node, "cy") == 1


async def test_turns_keep_their_replies_steps_and_idempotency_keys(server):
    stored = store(server, "turns")
    clerk = format6.Clerk("new")
    async with Node(server.url, agents=[Accounts(), clerk]) as node:
        await until(lambda: "unfinished" in clerk.idempotency_keys)
        assert await sell(node, "completed") == ["old invoice", "old payment 1"]
        for ending in ("unfinished", "failed"):
            assert await sell(node, ending) == ["old invoice", "new payment 1"]
            assert clerk.idempotency_keys[ending] == stored.idempotency_keys[ending]


async def test_parked_turns_continue_in_order_after_one_approval(server):
    stored = store(server, "parked_turns", ANNA.public)
    assistant = format6.Assistant()
    async with Node(server.url, name="office", agents=[Approvals([ANNA.public]), assistant]) as node:
        [call] = await eventually(lambda: waiting(node, desks=1))
        assert assistant.refunds == 0
        await say(node, *call, desks=1)
        replies = [await outcome(node, turn, WAIT_S) for turn in stored.turns]
    assert replies == ["refund, refunded", "refund, refunded, thanks"]
    assert assistant.refunds == 1
