"""A change of a key function is found on real events, even if a made-up event does not reveal it."""

import json

import pytest

from agentbus import on
from agentbus.entities._codec import EntityTypes
from agentbus.entities._model import TYPES_KEY
from agentbus.errors import ConfigurationError
from agentbus.storage import Bucket
from tests.entities.journal import simulated

from .shop import Bought, keys_used, release

pytestmark = pytest.mark.slow

CHANGES = {
    "needs real values": (lambda event: json.loads(event.email)[0], lambda event: json.loads(event.email)[1]),
    "same sample key": (lambda event: event.email.replace("a", "a"), lambda event: event.email.replace('"a', '"b')),
    "from a field": ("email", lambda event: event.email.replace('"a', '"b')),
}


def shop(key, **options):
    return release({"buy": on(Bought, key=key)}, **options)


def event(number):
    return Bought(number=number, email=json.dumps([f"a{number}", f"c{number}"], separators=",:"))


def key_of(key, number):
    return getattr(event(number), key) if isinstance(key, str) else key(event(number))


async def send(node, numbers):
    for number in numbers:
        await node.publish(event(number), durable=True)


@pytest.mark.parametrize("change", CHANGES)
@simulated
async def test_an_unlisted_change_is_refused_and_a_listed_change_moves_no_waiting_event(sim, change):
    before, after = CHANGES[change]
    old = await sim.node("old", agents=shop(before, stuck=[key_of(before, number) for number in range(3)]))
    await send(old, range(12))
    await sim.sleep(2)
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("refused", agents=shop(after))
    for name in "new", "second":
        await sim.node(name, agents=shop(after, former_keys={Bought: before}))
    await send(old, range(12, 24))
    await sim.sleep(11)
    expected = [(number, key_of(before if number < 12 else after, number)) for number in range(24)]
    assert await keys_used(old, "buy") == expected
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("rollback", agents=shop(before))


@simulated
async def test_a_change_that_affects_only_a_waiting_event_is_refused(sim):
    before, after = (lambda event, a=a: event.email.replace('"a0"', a) for a in ('"a0"', '"b0"'))
    old = await sim.node("old", agents=shop(before, stuck=[key_of(before, 0)]))
    await send(old, range(200))
    await sim.sleep(2)
    await sim.stop("old")
    await sim.node("same", agents=shop(before, stuck=[key_of(before, 0)]))
    await sim.stop("same")
    with pytest.raises(ConfigurationError, match="finds another key"):
        await sim.node("new", agents=shop(after))


@simulated
async def test_a_rollback_and_a_further_change_list_all_earlier_functions(sim):
    first, second = CHANGES["needs real values"]
    keys = [(first, ()), (second, (first,)), (first, (first, second))]
    for number, (key, former) in enumerate(keys):
        if number == 2:
            with pytest.raises(ConfigurationError, match="oldest first"):
                await sim.node("refused", agents=shop(key, former_keys={Bought: second}))
        node = await sim.node(f"n{number}", agents=shop(key, former_keys={Bought: former}))
        await send(node, [number])
        await sim.sleep(2)
    assert await keys_used(node, "buy") == [(0, "a0"), (1, "c1"), (2, "a2")]


@simulated
async def test_a_field_that_replaces_a_function_needs_former_keys_only_once(sim):
    _, function = CHANGES["from a field"]
    await send(await sim.node("old", agents=shop(function)), range(3))
    await sim.sleep(2)
    with pytest.raises(ConfigurationError, match="former_keys"):
        await sim.node("refused", agents=shop("email"))
    await sim.node("new", agents=shop("email", former_keys={Bought: function}))
    await sim.sleep(2)
    await send(tidied := await sim.node("tidied", agents=shop("email")), [3])
    await sim.sleep(2)
    assert (await keys_used(tidied, "buy"))[3:] == [(3, event(3).email)]


@simulated
async def test_a_rewritten_function_and_an_added_method_are_no_change(sim):
    first, second = CHANGES["needs real values"]
    old = await sim.node("old", agents=shop(first))
    await send(old, range(3))
    await sim.sleep(2)
    methods = {"buy": on(Bought, key=lambda event: json.loads(event.email).pop(0)), "audit": on(Bought, key=second)}
    await sim.node("new", agents=release(methods))
    await send(old, [3])
    await sim.sleep(2)
    assert await keys_used(old, "audit") == [(3, "c3")]


@simulated
async def test_a_record_whose_keys_have_no_numbers_is_no_change(sim):
    before, after = CHANGES["same sample key"]
    web = await sim.node("web")
    await sim.node("old", agents=shop(after, former_keys={Bought: before}))
    await sim.stop("old")
    bucket = await Bucket.open(web, "entity-shop")
    record = EntityTypes.FromString((await bucket.get(TYPES_KEY)).value)
    for method in *record.methods, *record.active_methods:
        method.key_digest = method.key_digest[:8]
    await bucket.put(TYPES_KEY, record.SerializeToString())
    node = await sim.restart("old")
    assert list(node.cells["shop"].service.types.recorded) == ["releases.Bought"]
