"""``agentbus entity``, and entities in the other commands."""

import json
import time
from base64 import b64decode
from datetime import datetime

import pytest

from agentbus import Node
from agentbus.security import Identity
from agentbus.security._enrolment_renewal import NewcomerEvidence
from harness.machine_fleet import Fleet, eventually
from harness.nats_server import NatsServer
from tests.entities.archive import Archive, bucket_of, data, fill
from tests.entities.journal import Journal, lines, note, status

from .commands import agentbus
from .tabs import RefundingTabs, Tabs, balance, charge

pytestmark = pytest.mark.slow


@pytest.fixture
def url(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server.url
    server.kill()


async def records(*words):
    ended = await agentbus(*words, "--json")
    assert ended.status == 0, ended.err
    return [json.loads(line) for line in ended.out.splitlines()]


async def failure(*words):
    ended = await agentbus(*words)
    assert ended.status != 0
    assert "Traceback" not in ended.err
    return ended.err


async def test_show_reads_a_state_and_reminders_from_their_chunks(url):
    words = ("entity", "show", "archive", "k", f"--url={url}")
    async with Node(url, agents=[Archive()]) as node:
        await fill(node, 600_000, 1)
        await fill(node, 300_000, 2, remind_s=3600)
        (shown,) = await records(*words)
        assert b64decode(shown["state"]["data"]) == data(600_000, 1)
        assert b64decode(shown["reminders"][0]["message"]["data"]) == data(300_000, 2)
        bucket = await bucket_of(node)
        await bucket.delete((await bucket.keys("chunk.>"))[0])
        assert "is damaged" in await failure(*words)


async def test_keys_are_deleted_by_their_holder_and_read_without_it(url):
    link, odd = f"--url={url}", "Zoë.* >\n\x1b[2J"
    async with Node(url, name="bar", agents=[Tabs()]) as node:
        for guest in (odd, "ann", "gone"):
            await charge(node, guest, 7, close_in_s=3600)
            await balance(node, guest)
        assert await records("entity", "rm", "tabs", "gone", link) == [{"entity": "tabs", "deleted": "gone"}]
        assert await balance(node, "gone") == 0
        await eventually(lambda: records("entity", "ls", link), lambda found: found[0]["holders"] == {"bar": 16})
    assert await records("entity", "keys", "tabs", link) == [{"key": odd}, {"key": "ann"}]
    listed = (await agentbus("entity", "keys", "tabs", link)).out
    assert (len(listed.splitlines()), "\x1b" in listed) == (2, False)
    (shown,) = await records("entity", "show", "tabs", odd, link)
    assert datetime.fromisoformat(shown["reminders"][0].pop("due")).timestamp() == pytest.approx(
        time.time() + 3600, abs=300
    )
    closing = {"name": "closing", "type": "cafe.Close", "message": {"reason": "late"}}
    assert shown == {"key": odd, "type": "cafe.Tab", "state": {"cents": "7"}, "reminders": [closing]}
    assert "has no key 'gone'" in await failure("entity", "show", "tabs", "gone", link)
    assert "1 to 256 bytes" in await failure("entity", "show", "tabs", "x" * 257, link)
    assert "has no entity 'tab'" in await failure("entity", "keys", "tab", link)
    assert "no copy of the entity" in await failure("entity", "rm", "tabs", "ann", link)


async def test_rollback_is_reported_by_ps_and_completed_by_rm_type(url):
    link = f"--url={url}"
    async with Node(url, agents={"tabs": RefundingTabs()}) as node:
        await balance(node, "ann")
    async with Node(url, agents=[Tabs()]) as node:
        await charge(node, "ann", 5)
        listed = await eventually(lambda: agentbus("ps", link), lambda ended: "lacks cafe.Refund" in ended.out)
        assert "agentbus entity rm-type" in listed.err
        assert "cafe.Refunds" in await failure("entity", "rm-type", "tabs", "cafe.Refunds", link)
        await records("entity", "rm-type", "tabs", "cafe.Refund", link)
        assert await balance(node, "ann") == 5


async def test_dead_events_and_reminders_are_listed_and_retried(url):
    link, tabs = f"--url={url}", Tabs()
    tabs.broken = True
    async with Node(url, agents=[tabs]) as node:
        await charge(node, "ann", 5)
        await charge(node, "bob", 3, close_in_s=0.01)
        letters = await eventually(lambda: records("dead", "ls", link), lambda found: len(found) == 2)
        assert {(each["durable"], each["behavior"]) for each in letters} == {
            ("tabs", "tabs.charge"),
            ("tabs", "tabs.close"),
        }
        assert [await balance(node, guest) for guest in ("ann", "bob")] == [0, 3]
        tabs.broken = False
        await records("dead", "retry", "--all", link)
        assert [await balance(node, guest) for guest in ("ann", "bob")] == [5, 0]


@pytest.mark.extended
async def test_entity_runs_with_machine_files_and_a_join_token_and_obeys_only_operators(tmp_path):
    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start()
        (await fleet.admitted("kiosk", "greeter")).save(tmp_path / "kiosk.id")
        await records("realm", "change", str(fleet.realm.folder), "--entity", "tabs")
        fleet.by_hand("admin", "operator").save(tmp_path / "admin.id")
        own = await fleet.admitted("bar", "tabs", evidence=NewcomerEvidence(join_token=fleet.token("tabs")))
        (await fleet.admitted("patio", "tabs")).save(tmp_path / "patio.id")
        admin, kiosk, patio = (f"--identity={tmp_path / name}.id" for name in ("admin", "kiosk", "patio"))
        await eventually(lambda: agentbus("entity", "keys", "tabs", admin), lambda ended: ended.status == 0)
        async with Node(identity=Identity(own), agents=[Tabs()]) as node:
            await charge(node, "ann", 5)
            assert await balance(node, "ann") == 5
            assert "may not read" in await failure("entity", "show", "tabs", "ann", kiosk)
            assert "operator" in await failure("entity", "rm", "tabs", "ann", patio)
            assert await records("entity", "keys", "tabs", admin) == [{"key": "ann"}]
            await records("entity", "rm", "tabs", "ann", admin)
            assert await balance(node, "ann") == 0


async def test_a_blocked_key_is_listed_and_explained(url):
    link = f"--url={url}"
    async with Node(url, name="bar", agents=[Journal({"x": OSError})]) as node:
        stored = await note(node, "k", "x")
        assert "is waiting for" in await failure("entity", "rm", "journal", "k", "--timeout=1", link)
        assert "bar still handle" in await failure("entity", "rm-type", "journal", "journal.Note", link)
    assert await records("entity", "keys", "journal", "--unfinished", link) == [{"key": "k"}]
    (shown,) = await records("entity", "show", "journal", "k", link)
    assert shown["unfinished"]["sequence"] == stored.sequence


async def test_skip_unblocks_a_key_and_show_lists_its_dead_reminder(url):
    link = f"--url={url}"
    async with Node(url, agents=[Journal({"x": OSError, "ring y": OSError})]) as node:

        async def retrying():
            return status(node).retrying

        stored = await note(node, "k", "x")
        await note(node, "k", "y", remind_s=0.01)
        await eventually(retrying, bool)
        assert f"Event {stored.sequence} of k is a dead" in (await agentbus("entity", "skip", "journal", "k", link)).out
        await eventually(retrying, bool)
        (skipped,) = await records("entity", "skip", "journal", "k", link)
        assert skipped == {"entity": "journal", "key": "k", "sequence": 0, "reminder": "bell"}
        assert await lines(node, "k", timeout_s=60) == ["y"]
        assert "has no event or reminder" in await failure("entity", "skip", "journal", "k", link)
    (shown,) = await records("entity", "show", "journal", "k", link)
    assert (shown["reminders"], shown["dead_reminders"]) == ([], ["bell"])
