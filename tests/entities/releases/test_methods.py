"""Releases that add or remove methods, or change their keys, while some keys are behind."""

import asyncio
from contextlib import nullcontext

import pytest

from agentbus import Agent, on, on_start
from agentbus.errors import ConfigurationError, Refused
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall

from .shop import BOUGHT, KEYS, PAID, Bought, Paid, handled, keys_used, release, remove, retry_letters, send

pytestmark = pytest.mark.slow

STUCK = KEYS[:3]
BOTH = {"buy": BOUGHT, "pay": PAID}


def upper(event):
    return event.email.upper()


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("added", [PAID, BOUGHT, on(Bought, key="customer")], ids=["type", "same key", "other key"])
@simulated
async def test_a_new_method_starts_at_one_event_for_all_keys(sim, added, frozen):
    web = await sim.node("web")
    await sim.node("old", agents=release(stuck=STUCK))
    for number in range(36):
        if number == 24:
            await sim.sleep(2)
            if frozen:
                sim.freeze("old")
            await sim.node("new", agents=release({"added": added, "buy": BOUGHT}))
            sim.thaw("old")
        await send(web, Paid, [number])
        await send(web, Bought, [number])
    await sim.sleep(5)
    assert await handled(web, "buy") == [*range(36)]
    assert await handled(web, "added") == [*range(24, 36)]


@simulated
async def test_a_wider_topic_keeps_the_waiting_events_of_the_narrow_one(sim):
    old = await sim.node("old", agents=release({"buy": on(Bought, key="email", topic="eu")}, stuck=STUCK))
    for number, topic in (0, "eu"), (12, "us"), (24, "eu"):
        await send(old, Bought, [number], topic=topic)
    await sim.sleep(1)
    await sim.node("new", agents=release())
    await send(old, Bought, [36], topic="us")
    await sim.sleep(3)
    assert await handled(old, "buy") == [0, 24, 36]


@pytest.mark.parametrize("former", ["email", lambda event: event.email, upper], ids=["field", "lambda", "function"])
@simulated
async def test_a_key_changes_only_with_former_keys_and_then_at_one_event(sim, former):
    before = {"buy": on(Bought, key=former)}
    after = {"renamed": on(Bought, key="customer")}
    old = await sim.node("old", agents=release(before, stuck=("k0", "K0", "k1", "K1")))
    await send(old, Bought, range(12))
    with pytest.raises(ConfigurationError, match=r"former_keys = \{Bought: "):
        await sim.node("refused", agents=release(after, former_keys={Bought: "number"}))
    await sim.sleep(1)
    await sim.node("new", agents=release(after, former_keys={Bought: former}))
    await send(old, Bought, range(12, 24))
    await sim.sleep(11)
    used = sorted(await keys_used(old, "buy") + await keys_used(old, "renamed"))
    assert [key.lower() for _, key in used] == [*KEYS, *(f"c{number}" for number in range(12, 24))]
    await sim.node("tidied", agents=release(after))
    with pytest.raises(ConfigurationError, match="Bought: 'customer'"):
        await sim.node("rollback", agents=release(before))
    await sim.node("back", agents=release(before, former_keys={Bought: "customer"}))
    await send(old, Bought, [24])
    await sim.sleep(1)
    assert (await handled(old, "buy"))[-1] == 24


async def roll_back(sim, methods, stuck):
    """Leave the payments 12 to 17 waiting, and those of the `stuck` keys."""
    await send(await sim.node("new", agents=release(methods, stuck=stuck)), Paid, range(12))
    await sim.sleep(2)
    await sim.stop("new")
    await send(old := await sim.node("old", agents=release()), Paid, range(12, 18))
    return old


@pytest.mark.parametrize(("key", "stuck"), [("email", STUCK), (upper, ())])
@simulated
async def test_kept_events_are_dead_letters_until_a_release_handles_them(sim, key, stuck):
    methods = {"buy": BOUGHT, "pay": on(Paid, key=key)}
    old = await roll_back(sim, methods, stuck)
    with pytest.raises(Refused, match=r"are waiting.*--keep.*--discard"):
        await remove(old, type="releases.Paid")
    await remove(old, type="releases.Paid", keep=True)
    await send(old, Paid, range(18, 24))
    await sim.sleep(2)
    assert await retry_letters(old) == 12 + len(stuck)  # too early, so they are stored again
    await sim.sleep(2)
    await sim.node("fixed", agents=release(methods))
    await send(old, Paid, range(24, 30))
    await sim.sleep(2)
    assert await retry_letters(old) == 12 + len(stuck)
    await sim.sleep(2)
    assert await handled(old, "pay") == [*range(30)]


@pytest.mark.parametrize("kept_first", [False, True])
@simulated
async def test_discarded_events_are_skipped(sim, kept_first):
    old = await roll_back(sim, BOTH, ())
    if kept_first:
        await remove(old, type="releases.Paid", keep=True)
        await sim.sleep(2)
        with pytest.raises(Refused, match="--discard"):
            await remove(old, type="releases.Paid")
    assert (await remove(old, type="releases.Paid", discard=True)).types == ["releases.Bought"]
    for kind in Paid, Bought:
        await send(old, kind, [20])
    await sim.sleep(2)
    assert (await handled(old, "buy"), len(await old.dead_letters.ls())) == ([20], 6 * kept_first)


@simulated
async def test_keep_refuses_if_it_cannot_tell_which_events_are_waiting(sim):
    old = await roll_back(sim, {"buy": BOUGHT, "pay": on(Paid, key=upper)}, ["K0"])
    with pytest.raises(Refused, match="only some keys have handled"):
        await remove(old, type="releases.Paid", keep=True)


@simulated
async def test_a_second_method_cannot_be_removed_silently_while_its_events_wait(sim):
    old = await roll_back(sim, {"buy": BOUGHT, "audit": BOUGHT}, ())
    await send(old, Bought, [1])
    for keep in False, True:
        with pytest.raises(Refused, match="remaining method"):
            await remove(old, type="releases.Bought#2", keep=keep)


@simulated
async def test_a_type_that_an_idle_copy_handles_cannot_be_removed(sim):
    await sim.node("both", agents=release(BOTH))
    await sim.stop("both")
    node = await sim.node("buys", agents=release())
    await sim.node("pays", agents=release({"pay": PAID}))
    await sim.sleep(2)
    for _ in range(4):  # Either copy may receive the request.
        with pytest.raises(Refused, match="on pays still handle"):
            await remove(node, type="releases.Paid", discard=True)


@simulated
async def test_two_methods_that_swap_their_keys_are_refused(sim):
    by_customer = on(Bought, key="customer")
    await sim.node("old", agents=release({"debit": BOUGHT, "credit": by_customer}))
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("new", agents=release({"debit": by_customer, "credit": BOUGHT}))


@pytest.mark.parametrize("running", [True, False])
@simulated
async def test_an_event_of_a_new_type_from_a_start_hook_is_not_lost(sim, running):
    class Publisher(Agent):
        @on_start
        async def pay(self, ctx):
            await send(ctx, Paid, [0])
            await sim.sleep(2)

    await sim.node("old", agents=release())
    if not running:
        await sim.stop("old")
    new = await sim.node("new", agents=release(BOTH) | {"publisher": Publisher()})
    assert await retry_letters(new) == running
    await sim.sleep(1)
    assert await handled(new, "pay") == [0]


@simulated
async def test_kept_events_that_another_pattern_receives_need_no_retry(sim):
    old = await sim.node("old", agents=release({"buy": on(Bought, key="email", topic="eu")}, stuck=STUCK))
    await send(old, Bought, range(6), topic="eu")
    await sim.sleep(1)
    await sim.stop("old")
    new = await sim.node("new", agents=release({"buy": on(Bought, key="email", topic="*")}))
    await remove(new, type="releases.Bought:eu", keep=True)
    await sim.sleep(2)
    assert await handled(new, "buy") == [*range(6)]


@pytest.mark.parametrize("topic", ["eu", "us"])
@simulated
async def test_only_the_topics_that_lose_their_method_count_as_waiting(sim, topic):
    await sim.node("old", agents=release())
    await sim.stop("old")
    new = await sim.node("new", agents=release({"buy": on(Bought, key="email", topic="eu")}))
    await send(new, Bought, [0], topic=topic)
    with pytest.raises(Refused, match="are waiting") if topic == "us" else nullcontext():
        await remove(new, type="releases.Bought")
    await sim.sleep(1)
    assert await handled(new, "buy") == [0] * (topic == "eu")


@simulated
async def test_a_cutover_fences_the_old_holder_before_its_partitions_are_taken(sim):
    service = (await sim.node("old", agents=release())).cells["shop"].service
    await sim.sleep(1)
    revision = service.held[0].fence.revision
    sim.freeze("old")
    node = await sim.node("new")
    adding = asyncio.create_task(node.add(release(BOTH)["shop"], name="shop"))
    await sim.sleep(1)
    successor = node.cells["shop"].service
    takeover = HeldCall(successor._committer, "take")
    await takeover.reached()
    (record,) = await successor._store.read(["partition.0"])
    assert record.sequence > revision
    takeover.release()
    await adding


@simulated
async def test_a_function_whose_results_have_changed_can_be_its_own_former_key(sim):
    def with_prefix(prefix, *, listed):
        def key(event):
            return prefix + event.email

        return release({"buy": on(Bought, key=key)}, former_keys={Bought: key} if listed else {})

    await send(await sim.node("old", agents=with_prefix("a", listed=False)), Bought, [0])
    await sim.sleep(1)
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("unlisted", agents=with_prefix("b", listed=False))
    await sim.node("new", agents=with_prefix("b", listed=True))
    await send(second := await sim.node("second", agents=with_prefix("b", listed=True)), Bought, [1])
    await sim.sleep(1)
    assert await keys_used(second, "buy") == [(0, "ak0"), (1, "bk1")]
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("outdated", agents=with_prefix("a", listed=True))
