"""A handler that agentbus has cancelled is rolled back, however it ends."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from agentbus import Supervision, on, rpc
from agentbus.errors import AgentBusError, Busy, DeadlineExceeded, Refused

from .guards.copies import start
from .journal import Journal, Lines, Note, Read, lines, note, published, simulated

ENDINGS = ["returns", "raises", "lingers"]
KINDS = ["event", "reminder", "request"]


class Stubborn(Journal):
    """Catches the cancellation of the first run for each line in `slow`, and then continues as `ending` says."""

    lingering_s = 0.001

    def __init__(self, ending, slow):
        super().__init__({"bug": KeyError})
        self.ending = ending
        self.slow = slow

    async def write(self, text, ctx):
        if (ctx.key, text) in self.slow:
            self.slow.remove((ctx.key, text))
            try:
                await asyncio.sleep(1000)
            except asyncio.CancelledError:
                if self.ending == "raises":
                    raise Refused("declined") from None
                await asyncio.sleep(self.lingering_s * (self.ending == "lingers"))
                text = "half"
        await super().write(text, ctx)


async def send(web, kind, key="k"):
    """Start a handler for the line "ring x". A request is repeated once with its id if it is refused with `Busy`."""
    if kind == "event":
        await note(web, key, "ring x")
    elif kind == "reminder":
        await note(web, key, "x", remind_s=0.1)
    else:
        with pytest.raises(Busy):
            await lines(web, key, "ring x", id="1", timeout_s=500)
        await asyncio.sleep(20)
        await lines(web, key, "ring x", id="1")


async def assert_handled_once(web, kind, key="k"):
    expected = ["x", "ring x"] if kind == "reminder" else ["ring x"]
    assert await lines(web, key) == expected
    assert (await published(web))[key] == expected
    assert await web.dead_letters.ls() == []


@pytest.mark.slow
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", KINDS)
@simulated
async def test_a_stop_rolls_back_a_handler_that_catches_its_cancellation(sim, kind, ending):
    web = await sim.node("web")
    await start(sim, Stubborn(ending, {("k", "ring x")}))
    work = lines(web, "k", "ring x", id="1", timeout_s=500) if kind == "request" else send(web, kind)
    sending = asyncio.create_task(work)
    await sim.sleep(1)
    await sim.stop("a")
    await start(sim, name="b")
    await sending
    await assert_handled_once(web, kind)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["event", "reminder"])
@simulated
async def test_a_release_with_a_new_type_rolls_back_a_handler_that_catches_its_cancellation(sim, kind, ending):
    class Extended(Journal):
        @on(Read, key="key")
        async def audit(self, read: Read, ctx) -> None:
            ctx.state.lines.append("audited")

    web = await sim.node("web")
    keys = [f"k{number}" for number in range(6)]
    await start(sim, Stubborn(ending, {(key, "ring x") for key in keys}))
    for key in keys:
        await send(web, kind, key)
    await sim.sleep(1)
    await start(sim, Extended(), name="b")
    await sim.sleep(30)
    moved = [key for key, texts in (await published(web)).items() if texts != ["x"]]
    assert moved
    for key in moved:
        await assert_handled_once(web, kind, key)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("cause", ["supervision", "healing"])
@simulated
async def test_a_restart_rolls_back_a_handler_that_catches_its_cancellation(sim, cause, kind, ending):
    class Restarting(Stubborn):
        supervision = Supervision(on_failure="restart")
        lingering_s = 15  # The new instance is running by then.

    class Slow(set):
        """Survives the reset of the agent."""

        def __deepcopy__(self, memo):
            return self

    web = await sim.node("web")
    node, service = await start(sim, Restarting(ending, Slow({("k", "ring x")})))
    sending = asyncio.create_task(send(web, kind))
    await sim.sleep(1)
    if cause == "supervision":
        with pytest.raises(AgentBusError, match="bug"):
            await lines(web, "other", "bug")
    else:
        hung = [SimpleNamespace(task=task) for task in service.scheduler.tasks.running.values()]
        node.cells["journal"].restart(hung, lambda: False)
    await sim.sleep(40)
    await sending
    await assert_handled_once(web, kind)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["event", "request"])
@simulated
async def test_healing_rolls_back_a_stuck_handler_that_catches_its_cancellation(sim, kind, ending):
    class Limited(Stubborn):
        @on(Note, key="key", stuck_after_s=5)
        async def note(self, note, ctx):
            await self.write(note.text, ctx)

        @rpc(Read, Lines, key="key", stuck_after_s=5)
        async def read(self, read, ctx):
            return await super().read(read, ctx)

    node = await sim.node("a", agents={"journal": Limited(ending, {("k", "ring x")})}, healing=True)
    await send(node, kind)
    await sim.sleep(30)
    await assert_handled_once(node, kind)


@pytest.mark.parametrize("ending", ENDINGS)
@simulated
async def test_a_timeout_rolls_back_a_request_that_catches_its_cancellation(sim, ending):
    node, _ = await start(sim, Stubborn(ending, {("k", "ring x")}))
    with pytest.raises(DeadlineExceeded):
        await lines(node, "k", "ring x", id="1", timeout_s=1)
    await sim.sleep(1)
    assert await lines(node, "k", "ring x", id="1") == ["ring x"]
    await assert_handled_once(node, "request")


@simulated
async def test_a_stop_counts_no_failure_for_an_error_that_replaces_its_cancellation(sim):
    node, _ = await start(sim, Stubborn("raises", {("k", "ring x")}))
    await send(node, "event")
    await sim.sleep(1)
    await sim.stop("a")
    assert not [each for each in sim.logs if "blocked until a retry" in each["event"]]


@simulated
async def test_a_handler_commits_if_healing_spares_it_at_the_last_moment(sim):
    node, service = await start(sim)
    await note(node, "k", "x", sleep_s=1)
    await sim.sleep(0.5)
    (task,) = service.scheduler.tasks.running.values()
    service.scheduler.tasks.expect_healing(task, charged=False)
    await sim.sleep(0.6)
    assert await published(node) == {"k": ["x"]}


async def own_timeout():
    with suppress(TimeoutError):
        async with asyncio.timeout(0.1):
            await asyncio.sleep(1)


async def own_task_group():
    async def fail():
        await asyncio.sleep(0.1)
        raise OSError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


@pytest.mark.parametrize("cancel_itself", [own_timeout, own_task_group])
@pytest.mark.parametrize("send", [note, lines])
@simulated
async def test_a_handler_commits_after_a_cancellation_of_its_own(sim, send, cancel_itself):
    class Careful(Journal):
        async def write(self, text, ctx):
            await cancel_itself()
            await super().write(text, ctx)

    node, _ = await start(sim, Careful())
    await send(node, "k", "x")
    assert await lines(node, "k") == ["x"]
