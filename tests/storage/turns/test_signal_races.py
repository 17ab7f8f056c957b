"""Concurrent `receive` calls return in the order of their outcomes, even if no host ran at that time."""

import asyncio

import pytest

from tests.entities.journal import simulated

from .signalling import Comment, Decision, reviewer, started, text_or_timeout, texts


def race(*calls):
    """Return a body that reports the winner of some calls, and then all signals that are left."""

    async def body(ctx):
        tasks = [asyncio.create_task(text_or_timeout(ctx, **options)) for options in calls]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        await asyncio.wait(tasks)
        left = [await text_or_timeout(ctx, kind, timeout_s=0) for kind in (Decision, Comment)]
        return ["+".join(task.result() for task in done), *(text for text in left if text != "timeout")]

    return body


@pytest.mark.parametrize("pause_s", [0, 3600])
@pytest.mark.parametrize("kinds", [(Decision, Comment), (Comment, Decision)])
@simulated
async def test_earlier_signal_wins_after_downtime(sim, kinds, pause_s):
    _, turn = await started(sim, reviewer(race({"kind": Decision}, {"kind": Comment})))
    await sim.stop("a")
    await turn.signal(kinds[0](text="first"))
    await sim.skip(pause_s)
    await turn.signal(kinds[1](text="second"))
    await sim.restart("a")
    assert await texts(turn) == ["first", "second"]


@pytest.mark.parametrize("senders", [("web", "other"), ("other", "web")])
@simulated
async def test_earlier_sender_wins_after_downtime(sim, senders):
    web, turn = await started(sim, kind := reviewer(race({"sender": "web"}, {"sender": "other"})))
    nodes = {"web": web, "other": await sim.node("other")}
    await sim.stop("a")
    for name in senders:
        await nodes[name].turn(kind.review, to="review", id="t").signal(Decision(text=name))
    await sim.restart("a")
    assert await texts(turn) == list(senders)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("sent_s", "expected"), [(50, ["comment"]), (200, ["timeout", "comment"])])
@simulated
async def test_timeout_wins_only_if_it_precedes_the_signal_of_another_call(sim, sent_s, expected, order):
    _, turn = await started(sim, reviewer(race(*[{"timeout_s": 100}, {"kind": Comment}][::order])))
    await sim.stop("a")
    await sim.skip(sent_s)
    await turn.signal(Comment(text="comment"))
    await sim.skip(1000)
    await sim.restart("a")
    assert await texts(turn) == expected


@simulated
async def test_concurrent_loops_receive_early_signals_in_the_order_of_the_log(sim):
    async def body(ctx):
        async def read(kind):
            for _ in range(3):
                received.append(await text_or_timeout(ctx, kind))

        received = []
        await ctx.sleep(100)
        await asyncio.gather(read(Decision), read(Comment))
        return received

    _, turn = await started(sim, reviewer(body))
    for number, kind in enumerate([Comment, Comment, Decision, Comment, Decision, Decision]):
        await turn.signal(kind(text=str(number)))
    assert await texts(turn) == list("012345")
