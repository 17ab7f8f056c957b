"""An entity checks who has sent a forwarded request, a report of waits, an event or a returned dead letter."""

import pytest

from agentbus import on
from agentbus.entities import _replays, _routing
from agentbus.entities._codec import EntityWaits, ForwardedRequest
from agentbus.entities._model import NO_KEY, key_token
from agentbus.entities._signed_events import unverified_frame
from agentbus.entities._workers import reminder_consumer
from agentbus.messaging._durable._burial import REST_TYPE, RETURNED
from agentbus.messaging._encoding._frames import encode_frame
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import ReturnedEvent
from agentbus.transports._interface import Repeated
from tests.entities.journal import Cancel, Journal, Note, Read, Ring, lines, note, simulated
from tests.entities.test_signed import member, store_again
from tests.rare_moments import HeldCall

from .copies import NEIGHBOR, NUMBER, Once, frame_of, reasons, start


async def newest(node, kind, topic=""):
    return await node.transport.last(node.streams.log, node.subjects.durable(f"journal.{kind}", topic))


def note_consumer(node):
    return node.cells["journal"].workers["note"].consumer


def forward(node, service, request, *, source="journal", subject=None):
    wire = ForwardedRequest(frame=encode_frame(frame_of(request, "client")), subject="a.to.journal", reply="answers")
    subject = subject or service.router._subject(node.bus.epoch)
    service.router._receive(Inbound(frame_of(wire, source), subject, "", node.bus.loop.time()))


@simulated
async def test_a_forwarded_request_must_come_from_a_copy_and_be_addressed_to_the_holder(sim):
    node, service = await start(sim)
    forward(node, service, Read(key="k", text="from a stranger"), source="stranger")
    forward(node, service, Read(key="k", text="for another subject"), subject="elsewhere")
    forward(node, service, Read(key="k", text="from a copy"))
    assert await lines(node, "k") == ["from a copy"]


@simulated
async def test_a_forwarded_request_of_an_unknown_type_gets_an_error(sim):
    (node, service), answers = await start(sim), []
    node.transport.subscribe("answers", lambda subject, body, *_: answers.append(body))
    await node.transport.flush()
    forward(node, service, Cancel(key="k"))
    await sim.sleep(0.1)
    assert b"Upgrade all copies" in b"".join(answers)


@simulated
async def test_a_probe_is_not_treated_as_a_request(sim, monkeypatch):
    node, service = await start(sim)
    parsed = []
    monkeypatch.setattr(_routing, "decode_frame", parsed.append)
    service.router.probe(node.bus.epoch)
    await sim.sleep(0.1)
    assert parsed == []


@simulated
async def test_a_report_of_waits_counts_briefly_and_only_for_the_handlers_of_its_sender(sim):
    node, service = await start(sim)
    waits = EntityWaits(edges=[{"caller": "x", "handler": "shop 1"}, {"caller": "x", "handler": "shopper 1"}])
    service.cycles.receive(Inbound(frame_of(waits, "shop"), "waits", "", node.bus.loop.time()))
    assert [edge.handler for _, edges in service.cycles._reports.values() for edge in edges] == ["shop 1"]
    await sim.sleep(1)
    service.cycles.check()
    assert not service.cycles._reports


@pytest.mark.parametrize("signed", [True, False])
@simulated
async def test_only_an_operator_returns_a_dead_letter(sim, signed):
    node = await member(sim, "a", Journal())
    await note(node, "k", "x")
    stored = await newest(node, "Note")
    letter = ReturnedEvent(subject=stored.subject, body=stored.body)
    if signed:
        await node.publish(letter, topic=note_consumer(node), durable=True)
    else:
        subject = node.subjects.durable(RETURNED, note_consumer(node))
        await node.transport.store(subject, letter.SerializeToString(), message_id="1")
    assert await lines(node, "k") == ["x"]
    (reason,) = await reasons(node)
    assert "is not an operator" in reason


@simulated
async def test_a_returned_reminder_must_come_from_the_entity(sim):
    node, _ = await start(sim)
    await node.publish(Ring(text="forged"), topic=key_token("k"), durable=True)
    stored = await newest(node, "Ring", key_token("k"))
    letter = ReturnedEvent(subject=stored.subject, body=stored.body)
    await node.publish(letter, topic=reminder_consumer("journal", "journal.Ring"), durable=True)
    await sim.sleep(0.2)
    assert await lines(node, "k") == []
    (reason,) = await reasons(node)
    assert "cannot set a reminder" in reason


@pytest.mark.parametrize("later_half", [False, True])
@simulated
async def test_a_returned_letter_whose_second_half_is_gone_does_not_run(sim, later_half):
    node, _ = await start(sim)
    gone = await note(node, "other", "x")
    if later_half:
        await node.transport.store(node.subjects.durable(REST_TYPE), Note(text="y").SerializeToString(), message_id="1")
    subject, half = node.subjects.durable("journal.Note"), Note(key="k").SerializeToString()
    letter = ReturnedEvent(subject=subject, body=half, rest=gone.sequence)
    await node.publish(letter, topic=note_consumer(node), durable=True)
    await sim.sleep(0.2)
    assert await lines(node, "k") == []
    (reason,) = await reasons(node)
    assert "second half" in reason


@simulated
async def test_a_returned_letter_runs_all_methods_of_its_key_and_topic(sim):
    class Several(Once):
        @on(Note, key="key", max_deliver=1)
        async def second(self, note, ctx):
            await self.write("second", ctx)

        @on(Note, key="key", topic="other", max_deliver=1)
        async def third(self, note, ctx):
            await self.write("third", ctx)

    node, _ = await start(sim, agent := Several({"second": ValueError}))
    await note(node, "k", "first")
    assert await lines(node, "k") == []
    agent.failing.clear()
    (letter,) = await node.dead_letters.ls()
    await node.dead_letters.retry(letter.number)
    assert sorted(await lines(node, "k")) == ["first", "second"]


@simulated
async def test_a_refused_event_of_the_wrong_form_reaches_no_key(sim):
    node = await member(sim, "a", Journal())
    await node.publish(Cancel(key="k"), durable=True)
    body = (await newest(node, "Cancel")).body
    assert unverified_frame(b"xx" + body[2:]) is None
    for number, wrong in enumerate([body, body[:20]]):
        await node.transport.store(node.subjects.durable("journal.Note"), wrong, message_id=str(number))
        event = await node.cells["journal"].service._decoder.decode(await newest(node, "Note"))
        assert list(event.targets) == [NO_KEY]


@simulated
async def test_the_event_of_a_plain_client_keeps_its_message_id(sim):
    class Ids(Journal):
        async def write(self, text, ctx):
            ctx.state.lines.append(ctx.message_id)

    node, _ = await start(sim, Ids())
    body = Note(key="k").SerializeToString()
    await node.transport.store(node.subjects.durable("journal.Note"), body, message_id="order-7")
    (message_id,) = await lines(node, "k")
    assert "order-7" in message_id


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [0, 20])
@simulated
async def test_a_signed_event_runs_once_for_each_of_two_keys_in_one_partition(sim, ahead_s):
    class Both(Journal):
        @on(Note, key="text")
        async def second(self, note, ctx):
            await self.write("second", ctx)

    node, client = await member(sim, "a"), await member(sim, "client", ahead_s=ahead_s)
    await node.add(Both(), name="journal")
    await store_again(node, (await note(client, "k", NEIGHBOR)).sequence)
    assert (await lines(node, "k"), await lines(node, NEIGHBOR)) == ([NEIGHBOR], ["second"])


@simulated
async def test_the_retry_of_an_event_that_was_trusted_late_is_not_taken_for_a_copy(sim):
    class FailsOnce(Journal):
        async def write(self, text, ctx):
            if self.failing.pop(text, None):
                raise OSError(text)
            await super().write(text, ctx)

    node, early = await member(sim, "a"), await member(sim, "early", ahead_s=20)
    await node.add(FailsOnce({"x": OSError}), name="journal")
    await note(early, "k", "x")
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_replay_window_is_not_evicted_before_it_is_stored(sim, monkeypatch):
    monkeypatch.setattr(_replays, "CACHED_PAGES", 0)
    node = await member(sim, "a", Journal())
    await sim.sleep(0.1)
    commit = HeldCall(node.cells["journal"].service._store, "write", lambda changes: "seen" in changes[0].key)
    stored = await note(node, "k", "x")
    await commit.reached()
    await store_again(node, stored.sequence)
    await sim.sleep(0.1)
    commit.release()
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_partition_that_is_released_while_its_replay_window_loads_skips_no_event(sim):
    node = await member(sim, "a", Journal())
    service = node.cells["journal"].service
    await sim.sleep(0.1)
    loading = HeldCall(service._store, "read", lambda keys: keys[0].startswith("seen"))
    await note(node, "k", "x")
    await loading.reached()
    service._hand_over(partition := service.held[NUMBER])
    loading.release()
    await sim.sleep(0.01)
    assert partition not in service._pages._pages
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_replay_window_stays_in_memory_while_another_is_loading(sim, monkeypatch):
    node = await member(sim, "a", Journal())
    await note(node, "k", "x")
    await lines(node, "k")
    service = node.cells["journal"].service
    pages, partition = service._pages, service.held[NUMBER]
    event = await service._decoder.decode(await newest(node, "Note"))
    loading = HeldCall(service._store, "read", lambda keys: keys[0].startswith("seen"))
    await node.publish(Cancel(key="other"), durable=True)
    await loading.reached()
    monkeypatch.setattr(_replays, "CACHED_PAGES", 0)
    pages.take_changes(partition)
    assert isinstance(pages.claim(partition, event), Repeated)
