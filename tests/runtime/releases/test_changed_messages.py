"""A release starts if and only if it reads the stored messages of the previous releases correctly."""

import pytest

from agentbus import Agent, on_start
from agentbus.errors import AgentStopped, ConfigurationError
from agentbus.runtime._durable._field_history import FieldChanges, with_declaration
from agentbus.testing import Simulation

from .changes import HARMFUL, HARMLESS, OLD, RENAMED, VALUES, order
from .kinds import FURTHER_KINDS, KINDS, Checkpointed, EntityEvent, Handler, StepResult, TurnRequest

BOTH = order(amount=(20, "int32"))
NEITHER = order(cents=None)
REMEDY = r"cannot start, because .*'cents'.*`field\(number=1\)`"


@pytest.fixture
def run(monkeypatch):
    def run(kind, scenario, **options):
        async def main(sim):
            await scenario(kind(sim, monkeypatch), await sim.node("web"))

        Simulation(**options).run(main)

    return run


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_harmful_changes_are_refused_and_leave_the_work_intact(run, kind):
    async def scenario(work, web):
        await work.leave(web, await work.start(OLD), OLD(**VALUES))
        for change in HARMFUL.values():
            with pytest.raises(ConfigurationError, match=r"cannot start, because .*changes\.Order"):
                await work.start(change.new)
        await work.start(OLD)
        await work.finish(web)
        assert work.seen == [OLD(**VALUES)]

    assert len(HARMFUL) == 10
    run(kind, scenario)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", HARMLESS)
@pytest.mark.parametrize("kind", KINDS)
def test_harmless_change_starts_and_reads_the_stored_message(run, kind, name):
    change = HARMLESS[name]

    async def scenario(work, web):
        await work.leave(web, await work.start(OLD), OLD(**VALUES))
        await work.start(change.new)
        await work.finish(web)
        assert [change.read(each) for each in work.seen] == [change.expected]
        assert [each for each in work.sim.logs if each["level"] in ("warning", "error")] == []

    assert len(HARMLESS) == 20
    run(kind, scenario)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", KINDS + FURTHER_KINDS)
def test_rename_is_refused_with_the_line_that_keeps_the_value(run, kind, signed):
    async def scenario(work, web):
        await work.leave(web, await work.start(OLD), OLD(cents=5))
        with pytest.raises(ConfigurationError, match=REMEDY):
            await work.start(RENAMED)
        await work.start(order(cents=None, amount=(1, "int32")))
        await work.finish(web)
        assert [each.amount for each in work.seen] == [5]

    run(kind, scenario, signed=signed)


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_rename_starts_when_the_work_is_finished(run, kind, is_stopped):
    async def scenario(work, web):
        await work.leave(web, await work.start(OLD), OLD(cents=5))
        node = await work.start(OLD)
        await work.finish(web)
        assert work.seen == [OLD(cents=5)]
        if is_stopped or kind is Checkpointed:
            await work.sim.stop(node)
        await work.start(RENAMED)

    run(kind, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("middle", [BOTH, NEITHER], ids=["add first", "remove first"])
@pytest.mark.parametrize("kind", [Handler, EntityEvent, TurnRequest, StepResult])
def test_rename_in_two_releases_is_refused(run, kind, middle):
    async def scenario(work, web):
        if issubclass(kind, Handler):
            await work.sim.stop(await work.start(OLD))
            await work.leave(web, await work.start(middle), OLD(cents=5))
        else:
            await work.leave(web, await work.start(OLD), OLD(cents=5))
            await work.sim.stop(await work.start(middle))
        with pytest.raises(ConfigurationError, match=REMEDY):
            await work.start(RENAMED)

    run(kind, scenario)


@pytest.mark.parametrize("kind", [Handler, EntityEvent])
def test_event_is_found_behind_many_harmless_events(run, kind):
    async def scenario(work, web):
        await work.sim.stop(await work.start(OLD))
        for cents in [0] * 110 + [5]:
            await web.publish(OLD(cents=cents), durable=True)
        with pytest.raises(ConfigurationError, match=REMEDY):
            await work.start(RENAMED)

    run(kind, scenario)


def test_release_whose_node_fails_to_start_leaves_no_record(run):
    class Broken(Agent):
        @on_start
        async def fail(self, ctx):
            await ctx.sleep(2)
            raise KeyError("password")

    async def scenario(work, web):
        old = await work.start(OLD)
        with pytest.raises(AgentStopped):
            await work.sim.node("broken", agents={"shop": work.agent(RENAMED), "broken": Broken()})
        await work.leave(web, old, OLD(cents=5))
        with pytest.raises(ConfigurationError, match=REMEDY):
            await work.start(RENAMED)

    run(Handler, scenario)


@pytest.mark.slow
def test_fields_of_a_running_handler_do_not_expire(run):
    async def scenario(work, web):
        old = await work.start(OLD)
        await work.sim.skip(40 * 86400)
        await work.leave(web, old, OLD(cents=5))
        with pytest.raises(ConfigurationError, match=REMEDY):
            await work.start(RENAMED)

    run(Handler, scenario)


@pytest.mark.parametrize(("values", "is_refused"), [({"cents": 5}, True), ({"note": "ring"}, False)])
@pytest.mark.parametrize("kind", [Handler, EntityEvent])
def test_event_of_an_earlier_agentbus_without_recorded_fields_is_examined(run, monkeypatch, kind, values, is_refused):
    async def scenario(work, web):
        with monkeypatch.context() as earlier:
            earlier.setattr("agentbus.entities._types.record_fields", lambda *_: None)
            earlier.setattr("agentbus.runtime._durable._event_fields.HandlerRecorder._writes", lambda _: ())
            await work.leave(web, await work.start(OLD), OLD(**values))
        monkeypatch.setattr("agentbus.runtime._durable._release_check.migration_time_s", lambda _: float("inf"))
        if is_refused:
            with pytest.raises(ConfigurationError, match=r"undeclared field 1.*`field\(number=1\)`"):
                await work.start(RENAMED)
        else:
            await work.start(RENAMED)
            await work.finish(web)
            assert [each.note for each in work.seen] == ["ring"]

    run(kind, scenario)


# -- the comparison ----------------------------------------------------------------------------------------------------


def misread(message, *releases, stored_s=0.0):
    history = None
    for kind in releases[:-1]:
        history = with_declaration(history, kind.DESCRIPTOR, 1000.0)
    return FieldChanges(history, releases[-1].DESCRIPTOR).misread(message.SerializeToString(), stored_s)


def test_event_with_both_fields_survives_the_second_release_of_a_rename():
    assert not misread(BOTH(cents=5, amount=5), OLD, BOTH, RENAMED)


def test_field_that_was_added_long_ago_does_not_replace_a_removed_field():
    assert misread(OLD(cents=5), OLD, BOTH, RENAMED, stored_s=29 * 86400)
    assert not misread(OLD(cents=5), OLD, BOTH, RENAMED, stored_s=31 * 86400)


def test_reused_name_with_another_type_is_a_conflict():
    assert "from int32 to bool" in misread(OLD(cents=5), OLD, NEITHER, order(cents=(1, "bool"))).cause


def test_event_of_a_sender_that_has_the_new_type_already_is_harmless():
    text = order(cents=(1, "string"))
    assert not misread(text(cents="5"), OLD, text)


def test_conflict_that_a_release_has_passed_does_not_refuse_its_restart():
    unsigned = order(cents=(1, "uint32"))
    assert not misread(unsigned(cents=5), OLD, unsigned, unsigned)


def test_value_is_found_inside_a_recursive_message():
    assert misread(OLD(parent={"parent": {"cents": 5}}), OLD, RENAMED)


def test_first_member_of_an_enum_is_misread_although_it_stores_no_value():
    assert misread(OLD(), OLD, order(state={"NEW": 0, "SENT": 1, "LOST": 2, "OPEN": 3}))
