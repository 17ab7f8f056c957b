"""A new release replays an unfinished turn, as docs/guides/state-upgrades.md describes."""

import asyncio

import pytest

from agentbus import Agent, HandlerFailed, Message, rpc
from agentbus._turns._replaying_context import positional_pieces
from agentbus.conversations import Ask, Hosted, Part
from agentbus.conversations.hosting import Adapter
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Simulation


class Report(Message, package="changed_turns"):
    text: str = ""
    at_s: float = 0.0


async def pieces():
    yield "x"
    yield "y"


class Desk(Agent):
    """Runs a step for each line that starts with "step", streams a step for "pieces", and yields the other lines."""

    def __init__(self, lines, steps):
        self.lines = lines
        self.steps = steps

    @rpc(Report, Report, durable=True, join=lambda parts: Report(text=" ".join(part.text for part in parts)))
    async def bill(self, _, ctx):
        for line in self.lines:
            if line.startswith("step"):
                await ctx.step(line, self.steps.append, line)
            elif line.endswith("pieces"):
                stream = positional_pieces if line == "model's pieces" else step_in_pieces
                async for piece in stream(ctx, "ask", pieces, again="again"):
                    if line != "hidden pieces":
                        yield Report(text=piece)
            else:
                yield Report(text=line, at_s=ctx.clock() if line == "time" else 0)
        await ctx.step("wait", asyncio.sleep, 20)
        yield Report(text="end")


def deploy(old, new, requests=1):
    """Return the steps that ran, and the joined chunks of the last request."""
    steps = []

    async def ask(web):
        return (await web.request(Report(), Report, to="desk", id="may", timeout_s=100)).text

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[Desk(old, steps)])
        reply = asyncio.create_task(ask(web))
        await sim.sleep(5)
        await sim.node("new", agents=[Desk(new, steps)])
        await sim.stop("old")
        await asyncio.wait([reply])
        return steps, await (ask(web) if requests > 1 and reply.exception() else reply)

    return Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((["a", "b"], new) for new in (["b"], ["a"], ["first", "a", "b"], ["b", "a"])),
        (["time"], ["a"]),
        (["pieces"], ["first", "pieces"]),
        (["pieces"], ["hidden pieces"]),
        (["model's pieces"], ["first", "model's pieces"]),
        (["first", "model's pieces"], ["model's pieces"]),
    ],
    ids=str,
)
def test_release_that_changes_the_sent_chunks_stops_the_turn(old, new):
    with pytest.raises(HandlerFailed, match="differs from the stored chunk") as caught:
        deploy(old, new)
    assert caught.value.error_type == "CannotRepeat"


@pytest.mark.parametrize(
    ("old", "new", "reply"),
    [
        (["a", "b"], ["a", "b"], "a b end"),
        (["a", "b"], ["a", "b", "c"], "a b c end"),
        (["time", "a"], ["time", "a"], "time a end"),
        (["pieces"], ["pieces", "a"], "x y a end"),
        (["model's pieces"], ["model's pieces", "a"], "x y a end"),
    ],
    ids=str,
)
def test_replay_that_repeats_the_sent_chunks_continues(old, new, reply):
    assert deploy(old, new) == ([], reply)


def test_retry_after_changed_chunks_sends_the_whole_new_reply_and_repeats_no_step():
    assert deploy(["a", "step 1", "b"], ["step 1", "b"], requests=2) == (["step 1"], "b end")


class Greeter(Adapter):
    framework = "greeter"
    durable = True

    async def run(self, turn):
        await turn.say(turn.ctx.node)
        await turn.step("wait", lambda: asyncio.sleep(20))


def test_hosted_agent_may_send_other_chunks_in_a_replay():
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents={"greeter": Hosted(Greeter(), durable=True)})
        async with web.stream(Ask(text="hello"), Part, to="greeter") as answer:
            await sim.sleep(2)
            await sim.node("new", agents={"greeter": Hosted(Greeter(), durable=True)})
            await sim.stop("old")
            return "".join([part.text async for part in answer])

    assert Simulation(seed=1).run(scenario) == "old"


@pytest.mark.parametrize("new", [["step 1", "step 2"], ["step 2"], ["step 1"], ["step 2", "step 1"]])
def test_release_may_remove_and_reorder_finished_steps(new):
    assert deploy(["step 1", "step 2"], new) == (["step 1", "step 2"], "end")


@pytest.mark.parametrize("new", [["step 0", "step 1", "step 2"], ["step 1", "step 3"], ["step 1", "step 2", "step 3"]])
def test_release_that_inserts_or_renames_a_step_stops_the_turn(new):
    with pytest.raises(HandlerFailed, match="before it has repeated a recorded one"):
        deploy(["step 1", "step 2"], new)
