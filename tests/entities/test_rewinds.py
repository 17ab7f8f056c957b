"""Entities and singletons apply each event once, whether the log was rewound or only its clock was wrong."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from agentbus.entities._log_watch import CHECK_S, LogWatch
from agentbus.errors import ConfigurationError, DeadlineExceeded, StorageFailed
from agentbus.messaging._durable._rewinds import LogHistory
from tests.rare_moments import HeldCall, was_logged
from tests.runtime.singletons.till import Till, booked, pay

from .guards.copies import change_record, start
from .journal import Journal, Noted, lines, note, simulated
from .test_signed import member

pytestmark = pytest.mark.slow


def move_clock(by_s):
    asyncio.get_running_loop().epoch_s += by_s


async def store_in_the_future(node):
    move_clock(3600)
    await node.publish(Noted(), durable=True)
    move_clock(-3600)


async def notes(node, prefix, count):
    texts = [f"{prefix}{number}" for number in range(count)]
    for text in texts:
        await note(node, "k", text)
    return texts


async def lose_log_since(sim, node, since_s, clock_s=0):
    sim.lose_writes(sim.now() - since_s, stream=node.streams.log)
    move_clock(clock_s)
    await sim.restart("broker")
    await sim.sleep(0.01)
    await sim.until(lambda: node.transport.connected)


@simulated
async def test_the_check_downloads_an_event_only_if_the_end_of_the_log_has_changed(sim, monkeypatch):
    node = await sim.node("web")
    await notes(node, "old", 5)
    first = await LogHistory(node.transport, node.streams.log).witness_at(1)
    downloads = []
    download = LogHistory.first_from

    class Behind:
        witness = first

    def counted(history, sequence):
        downloads.append(sequence)
        return download(history, sequence)

    monkeypatch.setattr(LogHistory, "first_from", counted)
    watch = LogWatch(SimpleNamespace(port=node.port, connections=1), node, {0: Behind()}, lambda: None)
    for _ in range(3):
        assert await watch.check()
        await sim.sleep(2 * CHECK_S)
    assert downloads == [1]
    await lose_log_since(sim, node, 0)
    await notes(node, "new", 5)
    assert not await watch.check()


@pytest.mark.sampled
@pytest.mark.parametrize("copy", ["stopped", "paused", "running"])
@pytest.mark.parametrize(
    ("lost", "new", "clock_s"),
    [("end", 2, 0), ("end", 2, -600), ("end", 30, 0), ("end", 30, -600), ("all", 2, -600), ("all", 50, 0)],
)
@simulated
async def test_an_entity_applies_the_events_that_reuse_lost_numbers(sim, copy, lost, new, clock_s):
    web = await sim.node("web")
    await store_in_the_future(web)
    await start(sim)
    expected = await notes(web, "kept", 3)
    await sim.sleep(2)
    since_s = sim.now() - 1 if lost == "end" else 0
    expected += await notes(web, "lost", 4)
    await lines(web, "k")
    await sim.sleep(0.5)
    if copy == "stopped":
        await sim.stop("a")
    elif copy == "paused":
        sim.pause("a")
    await lose_log_since(sim, web, since_s, clock_s)
    expected += await notes(web, "new", new)
    if copy == "stopped":
        await sim.restart("a")
    elif copy == "paused":
        sim.resume("a")
    await sim.sleep(3)
    assert await lines(web, "k") == expected


@simulated
async def test_events_that_were_read_ahead_and_then_lost_hide_no_new_events(sim):
    node, service = await start(sim)
    await sim.sleep(2)
    since_s = sim.now() - 0.5
    decoding = HeldCall(service._decoder, "decode")
    await notes(node, "lost", 3)
    await lose_log_since(sim, node, since_s)
    expected = await notes(node, "new", 5)
    decoding.release()
    assert await lines(node, "k") == expected


@pytest.mark.parametrize("signed", [False, True])
@simulated
async def test_a_wrong_clock_is_not_taken_for_a_rewind(sim, signed):
    def join(name, *agents):
        return member(sim, name, *agents) if signed else sim.node(name, agents=agents)

    web = await join("web")
    await store_in_the_future(web)
    await join("a", Journal({"x2": OSError}))
    expected = await notes(web, "x", 4)
    await sim.sleep(1)
    await sim.stop("a")
    await join("b", Journal())
    assert await lines(web, "k") == expected
    assert not was_logged(sim, "earlier position")


@pytest.mark.parametrize("recreated", [False, True])
@simulated
async def test_a_record_without_a_witness_is_rewound_only_if_its_marker_is_gone(sim, recreated):
    web = await sim.node("web")
    await store_in_the_future(web)
    _, service = await start(sim)
    expected = await notes(web, "old", 2)
    await lines(web, "k")
    await sim.sleep(0.5)
    await change_record(service, position_s=0, oldest=0, oldest_s=0)
    sim.crash("a")
    if recreated:
        await lose_log_since(sim, web, 0, clock_s=60)
    expected += await notes(web, "new", 50)
    await sim.restart("a")
    assert await lines(web, "k") == expected


@simulated
async def test_a_deleted_witness_is_not_taken_for_a_rewind(sim):
    web = await sim.node("web")
    await start(sim)
    await note(web, "k", "x")
    await lines(web, "k")
    last = await web.publish(Noted(), durable=True)
    await lines(web, "k")
    await web.transport.delete_message(web.streams.log, last.sequence)
    await sim.sleep(2)
    await sim.restart("a")
    assert await lines(web, "k") == ["x"]
    assert not was_logged(sim, "earlier position")


async def hide_rewind(sim, web):
    """Lose 10 s of the log, and return its first reused number. The clock goes back too little to leave a step."""
    await lose_log_since(sim, web, sim.now() - 10, clock_s=-10)
    return (await web.transport.stream_state(web.streams.log)).last + 1


@pytest.mark.parametrize(("lost", "new"), [(1, 9), (5, 1)])
@simulated
async def test_an_entity_waits_for_an_operator_if_the_start_of_a_rewind_is_unknown(sim, monkeypatch, lost, new):
    web = await sim.node("web")
    await start(sim)
    expected = await notes(web, "kept", 1)
    await sim.sleep(20)
    expected += await notes(web, "lost", lost)
    await lines(web, "k")
    await sim.stop("a")
    first = await hide_rewind(sim, web)
    expected += await notes(web, "new", new)
    monkeypatch.setenv("AGENTBUS_LOG_REWIND", "1-2")  # This choice belongs to another rewind.
    await sim.restart("a")
    (reached,) = set(re.findall(r"AGENTBUS_LOG_REWIND=FIRST-(\d+)", str(list(sim.logs))))
    await sim.sleep(30)
    with pytest.raises(DeadlineExceeded):
        await lines(web, "k", timeout_s=1)
    monkeypatch.setenv("AGENTBUS_LOG_REWIND", f"{first}-{reached}")
    await sim.restart("a")
    assert await lines(web, "k") == expected


@pytest.mark.parametrize(("while_behind", "afterwards"), [(1, 9), (3, 0), (120, 9)])
@simulated
async def test_an_entity_skips_nothing_if_the_clock_has_caught_up_before_its_start(
    sim, monkeypatch, while_behind, afterwards
):
    web = await sim.node("web")
    await start(sim)
    expected = await notes(web, "kept", 2)
    await sim.sleep(20)
    expected += await notes(web, "lost", while_behind + 3)
    await lines(web, "k")
    await sim.stop("a")
    await lose_log_since(sim, web, sim.now() - 10, clock_s=-600)
    first = (await web.transport.stream_state(web.streams.log)).last + 1
    expected += await notes(web, "behind", while_behind)
    move_clock(600)
    expected += await notes(web, "new", afterwards)
    await sim.restart("a")
    (reached,) = set(re.findall(r"AGENTBUS_LOG_REWIND=FIRST-(\d+)", str(list(sim.logs))))
    monkeypatch.setenv("AGENTBUS_LOG_REWIND", f"{first}-{reached}")
    await sim.restart("a")
    assert await lines(web, "k") == expected


@simulated
async def test_a_singleton_starts_only_with_an_operators_choice_if_the_start_of_a_rewind_is_unknown(sim, monkeypatch):
    web = await sim.node("web")
    await sim.node("a", agents=[Till()])
    await pay(web, [0])
    await sim.sleep(20)
    await pay(web, [1, 2])
    await sim.sleep(1)
    await sim.stop("a")
    first = await hide_rewind(sim, web)
    await pay(web, [3, 4, 5])
    with pytest.raises(StorageFailed, match=f"AGENTBUS_LOG_REWIND=FIRST-{first + 1}"):
        await sim.node("refused", agents=[Till()])
    for index, mistake in enumerate(["soon", "0-9", "9-3"]):
        monkeypatch.setenv("AGENTBUS_LOG_REWIND", mistake)
        with pytest.raises(ConfigurationError, match="must be a range"):
            await sim.node(f"mistaken{index}", agents=[Till()])
    monkeypatch.setenv("AGENTBUS_LOG_REWIND", f"{first}-{first + 1}")
    await sim.node("b", agents=[Till()])
    await sim.sleep(1)
    assert (await booked(web)).numbers == list(range(6))


@pytest.mark.parametrize(
    ("stopped", "new", "first_ahead_s", "clock_s"),
    [
        (False, 1, 0, 0),
        (False, 6, 3600, 0),
        (True, 1, 0, 0),
        (True, 6, 3600, 0),
        (True, 6, 0, -600),
        (True, 1, 0, -600),
    ],
)
@simulated
async def test_a_singleton_applies_the_events_that_reuse_lost_numbers(sim, stopped, new, first_ahead_s, clock_s):
    web = await sim.node("web")
    move_clock(first_ahead_s)
    await pay(web, [0])
    move_clock(-first_ahead_s)
    await sim.node("a", agents=[Till()])
    await pay(web, range(1, 9))
    await sim.sleep(2)
    await pay(web, range(9, 12))
    await sim.sleep(1)
    if stopped:
        await sim.stop("a")
    await lose_log_since(sim, web, sim.now() - 2, clock_s)
    await pay(web, range(12, 12 + new))
    if stopped:
        await sim.restart("a")
    await sim.sleep(5)
    assert (await booked(web)).numbers == list(range(12 + new))
