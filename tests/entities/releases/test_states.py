"""Releases that change the state, or whose node fails to start."""

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, AgentBusError, on, on_start
from agentbus.entities._releases import _conversion
from agentbus.errors import ConfigurationError, Refused, SchemaMismatch
from tests.entities.journal import simulated

from .shop import BOUGHT, KEYS, PAID, Bought, Broken, Cents, handled, message, release, remove, send, stored

Mills = message(mills=int)
Card = message(name=str, card=str)
Name = message(name=str)


def to_mills(self, state, version):
    return Mills(mills=Cents.FromString(state).cents * 10) if version == 1 else state


IN_MILLS = {"state": Mills, "state_version": 2, "upgrade_state": to_mills}
CHANGES = {
    "a method": {"methods": {"buy": BOUGHT, "pay": PAID}},
    "a version": IN_MILLS,
    "a key": {"methods": {"buy": on(Bought, key="customer")}, "former_keys": {Bought: "email"}},
}


@pytest.mark.slow
@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@simulated
async def test_a_release_whose_node_fails_to_start_leaves_no_trace(sim, change, running):
    await stored(await sim.node("old", agents=release()), "k", Cents(cents=5))
    if not running:
        await sim.stop("old")
    with pytest.raises(AgentBusError, match="password"):
        await sim.node("new", agents=release(**change) | {"broken": Broken()})
    assert Cents.FromString(await stored(await sim.node("again", agents=release()), "k")).cents == 5


@pytest.mark.slow
@pytest.mark.parametrize("running", [True, False])
@simulated
async def test_a_start_hook_can_call_a_new_release(sim, running):
    class Caller(Agent):
        @on_start
        async def call(self, ctx):
            await stored(ctx, "k", Cents(cents=5))

    await sim.node("old", agents=release())
    if not running:
        await sim.stop("old")
    began_s = sim.now()
    new = await sim.node("new", agents=release(**CHANGES["a method"]) | {"caller": Caller()})
    assert Cents.FromString(await stored(new, "k")).cents == 5
    assert sim.now() - began_s < 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "path", "build"),
    [
        (Card, Name, "card", lambda person: person),
        (message(all=list[Card]), message(all=list[Name]), "all.card", lambda person: {"all": [person]}),
        (message(by=dict[str, Card]), message(by=dict[str, Name]), "by.card", lambda person: {"by": {"a": person}}),
    ],
)
@simulated
async def test_a_removed_field_must_be_retired_and_is_then_deleted(sim, old, new, path, build):
    await stored(await sim.node("old", agents=release(state=old)), "k", old(**build({"name": "Ann", "card": "1234"})))
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match=rf"retired_fields = \('{path}',\)"):
        await sim.node("refused", agents=release(state=new))
    expected = new(**build({"name": "Ann"})).SerializeToString()
    assert await stored(await sim.node("new", agents=release(state=new, retired_fields=(path,))), "k") == expected
    await sim.stop("new")
    with pytest.raises(ConfigurationError, match="values of the retired field"):
        await sim.node("reuses", agents=release(state=old, **CHANGES["a method"]))
    assert await stored(await sim.restart("old"), "k") == expected


@pytest.mark.slow
@simulated
async def test_a_rollback_keeps_a_field_that_later_releases_must_account_for(sim):
    for name, state in ("first", Name), ("second", Card):
        await stored(await sim.node(name, agents=release(state=state)), "k", Card(card="1234"))
        await sim.stop(name)
    await stored(node := await sim.restart("first"), "k", Name(name="Ann"))
    assert Card.FromString(await stored(node, "k")) == Card(name="Ann", card="1234")
    for index, state in enumerate([message(name=str, age=int), message(name=str, card=int)]):
        with pytest.raises(ConfigurationError, match="'card'"):
            await sim.node(f"third-{index}", agents=release(state=state))


@simulated
async def test_a_superseded_copy_names_the_newer_release_as_the_remedy(sim):
    await sim.node("old", agents=release())
    with capture_logs() as logs:
        await sim.node("new", agents=release(**IN_MILLS))
        await sim.stop("new")
        await sim.sleep(10)
    (warning,) = [each for each in logs if each["event"].startswith("this copy holds no keys")]
    assert warning["remedy"].endswith("Replace this copy with the newer release.")


@pytest.mark.slow
@simulated
async def test_each_key_is_converted_once_from_its_own_version(sim):
    old = await sim.node("old", agents=release())
    for key in "used", "unused":
        await stored(old, key, Cents(cents=5))
    await sim.node("new", agents=release(**IN_MILLS))
    await stored(old, "used")
    await stored(old, "created", Mills(mills=50))
    await sim.stop("new")
    with pytest.raises(Refused, match="cannot be removed"):
        await remove(old, type="state:2", discard=True)
    with pytest.raises(ConfigurationError, match="of version 2"):
        await sim.node("rollback", agents=release())
    with pytest.raises(ConfigurationError, match="Keep the method upgrade_state"):
        await sim.node("forgetful", agents=release(state=Mills, state_version=2))
    await sim.node("third", agents=release(**IN_MILLS | {"state_version": 3}))
    assert [Mills.FromString(await stored(old, key)).mills for key in ("used", "unused", "created")] == [50] * 3


@pytest.mark.parametrize(
    "upgrade", [lambda *_: 1 / 0, lambda *_: None, lambda *_: b"\xff", lambda self, state, version: state]
)
@simulated
async def test_a_failed_trial_refuses_the_start(sim, upgrade):
    await stored(old := await sim.node("old", agents=release()), "k", Cents(cents=5))
    with pytest.raises(ConfigurationError, match="cannot convert key 'k' from version 1 to 2"):
        await sim.node("new", agents=release(**IN_MILLS | {"upgrade_state": upgrade}))
    assert Cents.FromString(await stored(old, "k")).cents == 5


Owned = message(owner=str, cents=int)
OwnedMills = message(owner=str, mills=int)
ANN = Owned(owner="Ann", cents=5)


async def leave_a_key_unconverted(sim, state, last_version=2):
    """Store `state` under two keys, and let the later versions, which count mills, use only one of them."""

    def upgrade(self, state, version):
        old = Owned.FromString(state)
        return OwnedMills(owner=old.owner, mills=old.cents * 10) if version == 1 else state

    web = await sim.node("web")
    await sim.node("v1", agents=release(state=Owned))
    for key in "used", "unused":
        await stored(web, key, state)
    for version in range(2, last_version + 1):
        await sim.node(f"v{version}", agents=release(state=OwnedMills, state_version=version, upgrade_state=upgrade))
        await stored(web, "used")
    return web


def from_mills(self, state, version):
    old = OwnedMills.FromString(state)
    return Owned(owner=old.owner, cents=old.mills // 10)


@pytest.mark.slow
@pytest.mark.parametrize(("state", "last_version"), [(Owned(cents=5), 2), (ANN, 2), (ANN, 3)])
@simulated
async def test_a_rollback_that_misreads_unconverted_keys_is_refused(sim, state, last_version):
    def corrected(self, state, version):
        return state if version == 1 else from_mills(self, state, version)

    web = await leave_a_key_unconverted(sim, state, last_version)
    with pytest.raises(ConfigurationError, match="Unused keys may still have any earlier version"):
        await sim.node("old", agents=release(state=Owned))
    back = {"state": Owned, "state_version": last_version + 1}
    with pytest.raises(ConfigurationError, match=f"key 'unused' of version 1 as if it had version {last_version}"):
        await sim.node("careless", agents=release(**back, upgrade_state=from_mills))
    await sim.node("careful", agents=release(**back, upgrade_state=corrected))
    assert [Owned.FromString(await stored(web, key)) for key in ("used", "unused")] == [state] * 2


def resetting(self, state, version):
    return Owned() if version == 1 else from_mills(self, state, version)


def strict(self, state, version):
    if version == 2 and not OwnedMills.FromString(state).mills:
        raise ValueError("a wallet without mills")
    return resetting(self, state, version)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "upgrade", "expected"),
    [(ANN, resetting, Owned()), (ANN, strict, Owned()), (Owned(owner="Ann"), from_mills, Owned(owner="Ann"))],
)
@simulated
async def test_a_rollback_may_distinguish_the_versions_or_leave_a_key_unchanged(sim, state, upgrade, expected):
    web = await leave_a_key_unconverted(sim, state)
    await sim.node("back", agents=release(state=Owned, state_version=3, upgrade_state=upgrade))
    assert Owned.FromString(await stored(web, "unused")) == expected


@pytest.mark.slow
@simulated
async def test_a_rollback_may_discard_the_fields_that_it_has_dropped(sim):
    def without_card(self, state, version):
        return Name(name=Card.FromString(state).name)

    await sim.node("v1", agents=release(state=Name))
    await sim.stop("v1")
    await stored(web := await sim.node("added", agents=release(state=Card)), "k", Card(name="Ann", card="1234"))
    await sim.node("v2", agents=release(state=Card, state_version=2, upgrade_state=lambda self, state, _: state))
    await sim.node("v3", agents=release(state=Name, state_version=3, upgrade_state=without_card))
    assert Name.FromString(await stored(web, "k")) == Name(name="Ann")


@simulated
async def test_a_conversion_may_return_to_fields_that_the_last_version_had(sim):
    await stored(await sim.node("v1", agents=release(state=Name)), "k", Name(name="Ann"))
    await sim.stop("v1")
    web = await sim.node("added", agents=release(state=Card))
    await sim.node("v2", agents=release(state=Name, state_version=2, upgrade_state=lambda *_: Name(name="ANN")))
    assert Name.FromString(await stored(web, "k")) == Name(name="ANN")


@pytest.mark.slow
@pytest.mark.parametrize("states", [(Owned, Owned), (OwnedMills, message(owner=str))], ids=["same", "new"])
@simulated
async def test_a_conversion_that_is_no_rollback_may_empty_the_keys_of_all_versions(sim, states):
    await stored(old := await sim.node("v1", agents=release(state=Owned)), "k", ANN)
    for version, state in enumerate(states, 2):
        await sim.node(f"v{version}", agents=release(state=state, state_version=version, upgrade_state=lambda *_: b""))
    assert await stored(old, "k") == b""


@pytest.mark.slow
@simulated
async def test_the_events_of_a_key_that_cannot_be_converted_wait_for_a_fix(sim, monkeypatch):
    monkeypatch.setattr(_conversion, "SAMPLE_KEYS", 0)
    once = {"buy": on(Bought, key="email", max_deliver=1)}
    await stored(old := await sim.node("old", agents=release(once)), KEYS[0], Cents(cents=5))
    await sim.node("new", agents=release(once, **IN_MILLS | {"upgrade_state": lambda *_: 1 / 0}))
    for numbers in (), (0, 1):
        await send(old, Bought, numbers)
        with pytest.raises(SchemaMismatch, match="ZeroDivisionError"):
            await stored(old, KEYS[0])
    await sim.sleep(30)
    assert await handled(old, "buy") == [1]
    await sim.stop("new")
    await sim.node("fixed", agents=release(once, **IN_MILLS))
    assert Mills.FromString(await stored(old, KEYS[0])).mills == 50
    assert await handled(old, "buy") == [0, 1]


@pytest.mark.slow
@pytest.mark.parametrize(("narrow", "wide", "value"), [(str, list[str], ["a", "b"]), (bool, int, 7)])
@simulated
async def test_no_older_copy_truncates_a_widened_field(sim, narrow, wide, value):
    before = message(value=narrow)
    state = message(value=wide)(value=value)
    await sim.node("old", agents=release(state=before))
    await sim.node("new", agents=release(state=type(state)))
    second = await sim.node("second", agents=release(state=type(state)))
    await sim.stop("new")
    await sim.sleep(3)
    assert {await stored(second, key, state) for key in KEYS} == {state.SerializeToString()}
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match="a later release has changed the field 'value'"):
        await sim.node("back", agents=release(state=before))


@simulated
async def test_a_rollback_from_float_to_int_reads_whole_numbers(sim):
    for name, state in ("old", Cents), ("new", message(cents=float)):
        await stored(await sim.node(name, agents=release(state=state)), "k", state(cents=5))
        await sim.stop(name)
    assert Cents.FromString(await stored(await sim.restart("old"), "k")).cents == 5


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
@simulated
async def test_only_a_reversible_release_serves_other_nodes_at_once(sim, change):
    class Caller(Agent):
        @on_start
        async def call(self, ctx):
            await stored(web, "k")

    web = await sim.node("web")
    await sim.node("old", agents=release())
    await sim.stop("old")
    await sim.node("new", agents=release(**CHANGES[change]) | {"caller": Caller()})
    assert (sim.now() < 5) == (change == "a method")
