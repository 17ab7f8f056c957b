"""This version opens the data of format version 5, and continues to work with it: ``make released``.

The release f4ffef15 writes the data in each run, because events, sessions, responses and identities expire. Each test
has its own server and only the data that it needs, so parallel test processes share nothing and repeat no work.
"""

import asyncio
import json
from collections import defaultdict
from datetime import datetime
from itertools import product

import pytest

from agentbus import Agent, Node, on
from agentbus.conversations import Part
from agentbus.errors import ConfigurationError
from agentbus.market import EscrowClient
from harness.waiting import until

from . import format5
from .format5 import CHUNKS, KEYS, PROVIDERS, Written, chat, command, gateway, note, read, respond, run_job
from .releases import ReleasedRealm, run_writer, source_of

pytestmark = pytest.mark.usefixtures("working_directory")


def run_release(*arguments):
    return run_writer(source_of("f4ffef15"), format5, *arguments)


def store(server, kind, *arguments):
    """Let the release store one kind of data, and restart the server, so that the data comes from the disk."""
    stored = run_release(kind, server.url, *arguments)
    server.restart(kill=False)
    return stored


class Audit(Agent):
    """Collects the lines that both versions have published, in the order of the log."""

    def __init__(self):
        self.lines = defaultdict(list)

    @on(Written, durable="audit", concurrency=1)
    async def written(self, written, ctx):
        self.lines[written.key].append(written.text)

    async def all_lines(self, node):
        await node.publish(Written(key="end", text=""), durable=True)
        await until(lambda: self.lines.pop("end", None))
        return self.lines


async def check_entity_commands(stored, records_of, link):
    """Read the data before a copy of this version has changed it."""
    [listed] = await records_of(f"entity ls {link}")
    assert listed["types"] == ["format5.Note", "format5.Transfer", "format5.Transfer#2", "reminder:format5.Alarm"]
    keys = [each["key"] for each in await records_of(f"entity keys diary {link}")]
    assert sorted(keys) == sorted([*KEYS, "ringing", "payer", "planned", "idle", "outbox"])
    [shown] = await records_of(f"entity show diary payer {link}")
    assert (shown["type"], shown["state"]) == ("format5.Lines", {"texts": ["debit"]})
    await check_future_reminder(stored, records_of, link)


async def check_future_reminder(stored, records_of, link):
    [shown] = await records_of(f"entity show diary planned {link}")
    [planned] = shown["reminders"]
    assert datetime.fromisoformat(planned["due"]).timestamp() == pytest.approx(stored.due_s["tomorrow"], abs=1)
    assert (planned["name"], planned["type"], planned["message"]) == ("tomorrow", "format5.Alarm", {"text": "tomorrow"})


async def check_entities(url, stored, records_of, link):
    await check_entity_commands(stored, records_of, link)
    expected = {
        **{key: [f"first of {key}", "waiting", "new"] for key in KEYS},
        "blocked": ["failed event", "queued", "waiting", "new"],
        "ringing": ["failed reminder", "queued", "new"],
        "idle": ["soon", "new"],
        "planned": ["new"],
        "deleted": ["new"],
        "outbox": ["last", "new"],
        "payer": ["debit", "new"],
        "payee": ["credit", "new"],
    }
    diary, audit = format5.Diary(), Audit()
    async with format5.office(url, diary, audit) as node:
        # No message has loaded these keys, so the copy must find their work in the stored data.
        await until(lambda: {"idle", "ringing", "outbox"} <= audit.lines.keys())
        assert await read(node, "payee") == {"payee": []}
        [letter] = await records_of(f"dead ls {link}")
        assert (letter["behavior"], letter["attempts"]) == ("diary.credit", 1)
        await command(f"dead retry --all {link}")
        await asyncio.gather(*(note(node, key, "new") for key in expected))
        assert await read(node, *expected) == expected
        assert await audit.all_lines(node) == {**expected, "deleted": ["forgotten", "new"]}

        await check_future_reminder(stored, records_of, link)
        await note(node, "planned", "cancel")
        await read(node, "planned")
        assert [each["reminders"] for each in await records_of(f"entity show diary planned {link}")] == [[]]
        assert await records_of(f"dead ls {link}") == []

    # No committed handler has run again, and a repeated attempt has its earlier idempotency key, message id and time.
    assert diary.attempts.keys() == {"failed event", "failed reminder", "queued", "waiting", "soon", "credit", "new"}
    for text in ("failed event", "failed reminder"):
        assert (diary.attempts[text], diary.contexts[text]) == (2, stored.contexts[text])
    assert diary.contexts["soon"][2] == stored.due_s["soon"]


@pytest.mark.parametrize("outgoing_event", ["unsent", "sent"])
async def test_entities_continue_exactly_after_a_crash_during_a_commit(server, records_of, outgoing_event):
    stored = store(server, "entities", outgoing_event)
    await check_entities(server.url, stored, records_of, f"--url {server.url}")


async def test_entities_continue_exactly_from_a_backup(server, records_of, tmp_path_factory):
    stored = run_release("entities", server.url, "backup")
    server.kill()
    server.folder = tmp_path_factory.mktemp("empty")
    server.start()
    await command(f"restore entities.backup --url {server.url}")
    await check_entities(server.url, stored, records_of, f"--url {server.url}")


async def test_entities_with_identities_continue_exactly_after_a_stop_and_skip_a_replayed_event(records_of):
    realm = ReleasedRealm()
    run_release("realm", realm.url)
    with realm.server():
        stored = run_release("signed_entities", realm.url)
        async with realm.upgraded():
            await check_entities(realm.url, stored, records_of, "--identity admin.id")


async def test_interrupted_handlers_continue_with_their_ids_and_their_completed_steps(server):
    # The server keeps running, because a restart would delay the redelivery of the event by about 30 s.
    stored = run_release("interrupted_work", server.url)
    clerk, audit = format5.Clerk("new"), Audit()
    async with format5.office(server.url, clerk, audit) as node:
        assert (await note(node, "order", "placed", id="order-7")).sequence == stored.sequence
        async with node.follow(stored.turn, Part) as reply:
            assert [part.text async for part in reply] == ["old invoice", "new receipt for old invoice of tea"]
        await until(lambda: "finished" in audit.lines["order"])
        assert await audit.all_lines(node) == {"order": ["started", "finished"]}
    assert sorted(clerk.halfway.get_nowait() for _ in range(clerk.halfway.qsize())) == sorted(stored.ids)


async def test_named_chats_continue_from_each_branch_and_from_a_pause(server):
    stored, start = store(server, "chats"), ("tea", "old tea")
    async with gateway(server.url, stored.key, assistant=format5.Assistant("new"), shop=format5.shop("new")) as http:
        for agent in ("assistant", "shop"):
            for item in ("oil", "jam"):  # The last branch is the session's history. The other is only in the tree.
                answer = f"old tea, old {item}"
                assert await chat(http, agent, *start, item, answer, "salt") == f"{answer}, new salt"
            assert await chat(http, agent, *start, "rice") == "old tea, new rice"
        assert await chat(http, "shop", *start, "something", "Which?", "rum") == "old tea, chosen rum"
        assert await chat(http, "assistant", *start, "rice", name="another") == "tea, new rice"


async def test_stored_responses_continue_with_their_whole_history_and_only_for_their_owner(server):
    stored, echo = store(server, "responses"), format5.Echo()

    async def history_of(question, **fields):
        response = (await respond(http, question, **fields)).raise_for_status().json()
        return response["id"], [(each.role, each.text) for each in echo.asks[-1].history.messages]

    def turns(*texts):
        return [message for text in texts for message in (("user", text), ("assistant", f"re: {text}"))]

    async with gateway(server.url, stored.key, echo=echo) as http:
        repeated = await respond(http, "two", {"Idempotency-Key": "second"}, previous_response_id=stored.first["id"])
        assert (repeated.json(), echo.asks) == (stored.second, [])

        third, history = await history_of("three", previous_response_id=stored.second["id"])
        assert history == turns("one", "two")
        _, history = await history_of("four", previous_response_id=third)
        assert history == turns("one", "two", "three")
        for ask in echo.asks:
            assert ask.system_messages == ["Be brief."]
            assert [image.data for image in ask.history.messages[0].images] == [format5.IMAGE]

        item = {"type": "item_reference", "id": stored.first["output"][0]["id"]}
        _, history = await history_of([item, {"role": "user", "content": "five"}])
        assert history == [("assistant", "re: one")]

        stranger = {"Authorization": f"Bearer {stored.other_key}"}
        assert (await respond(http, "six", stranger, previous_response_id=stored.first["id"])).status_code == 404


async def test_jobs_run_only_their_missing_chunks_and_pay_each_result_once(server, tmp_path):
    store(server, "jobs")
    lines = (tmp_path / "home/jobs/default/crashed.job").read_text().splitlines()[1:]
    records = [json.loads(line.partition(" ")[2]) for line in lines]
    assert {each["kind"] for each in records} == {"opened", "result", "paying"}
    delivered = [(each["provider"], each["chunk"]) for each in records if each["kind"] == "result"]
    runs = []
    async with format5.bank(server.url) as bank, Node(server.url, name="anna") as node:
        finished = await run_job(node, "finished")  # A finished job needs no provider.
        with pytest.raises(ConfigurationError, match="other chunks"):
            await run_job(node, "crashed", CHUNKS[1:])
        async with format5.providers(server.url, runs):
            resumed = await run_job(node, "crashed")
        for job in (finished, resumed, await run_job(node, "crashed")):
            assert (job.results, job.runs, job.cheats, job.paid) == ([chunk[::-1] for chunk in CHUNKS], 40, [], 400)
        assert [await EscrowClient(bank).balance(name) for name in ("anna", *PROVIDERS)] == [200, 400, 400]
    assert runs
    assert sorted(delivered + runs) == list(product(PROVIDERS, range(len(CHUNKS))))
