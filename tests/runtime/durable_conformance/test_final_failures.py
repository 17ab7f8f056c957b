"""`@on_final_failure` keeps the same promises for every kind of stored work."""

import asyncio
from contextlib import aclosing
from contextvars import copy_context
from dataclasses import replace

import pytest

from agentbus import Agent, Refused, cron, on_final_failure
from agentbus._support._failure_classification import FATAL
from agentbus._turns._manual_retry import request_retry
from agentbus.agents._repetition._model import Resolution
from agentbus.testing import Simulation

from . import kinds
from .fleet import Fleet, Task
from .kinds import Row, do_nothing


def scheduled(message_type, handle):
    class Scheduled(Agent):
        @cron("1 0 1 1 *")  # A simulation starts at midnight on 1 January.
        async def take(self, ctx):
            await ctx.step("work", handle, message_type(key="A"), ctx)

    return Scheduled


CRON = kinds.Kind("cron", scheduled, do_nothing)
TURNS = (kinds.STEP, CRON)
MAIN_KINDS = (kinds.EVENT, kinds.ENTITY_EVENT, kinds.REMINDER, kinds.CHECKPOINTED_EVENT, kinds.STEP)
OTHER_KINDS = (kinds.SINGLETON_EVENT, kinds.SINGLETON_ENTITY_EVENT, kinds.SINGLETON_REMINDER, CRON)


class HookedFleet(Fleet):
    """A fleet whose workers have a hook, which awaits `hook(ctx)`."""

    def __init__(self, sim, kind):
        super().__init__(sim, Row(replace(kind, define=self._define, named_by_node=False)))
        self.kind = kind
        self._outside_nodes = copy_context()
        self.hook = read_key
        self.calls = []  # the argument of each call of the hook
        self.keys = []

    def _define(self, *args, **options):
        fleet = self
        base = self.kind.define(*args, **options)

        class Hooked(base):
            @on_final_failure(base.take)
            async def gave_up(self, failed, ctx):
                fleet.calls.append(failed)
                if (key := await fleet.hook(ctx)) is not None:
                    fleet.keys.append(key)

        return Hooked

    async def fail(self, work):
        await self.start(work)
        self.submit("A")
        return await self.listed()

    async def listed(self):
        """Wait until exactly one failure is listed, and return its text."""
        await self.wait(lambda: False, 900, or_failure=True)
        [self.failure] = await self.failures()
        return self.failure.error if self.kind in TURNS else self.failure.reason

    async def retry(self, resolution=None, *, force=False):
        if self.kind in TURNS:
            await request_retry(self.client, self.failure, resolution=resolution, force=force)
        else:
            options = {"recorded": resolution is Resolution.RECORDED, "as_new": resolution is Resolution.NEW}
            await self.client.dead_letters.retry(self.failure.number, force=force, **options)

    async def crash(self, node):
        def kill():
            self.sim.crash(node)
            self.sim.supervise(node)

        asyncio.get_running_loop().call_soon(kill, context=self._outside_nodes)
        await asyncio.Event().wait()


async def read_key(ctx):
    return ctx.idempotency_key


class Bug:
    """Work that fails until it is fixed. A fatal error ends the work without any stored count of its attempts."""

    def __init__(self, *, is_fatal=False):
        self.is_fixed = False
        self._is_fatal = is_fatal

    async def __call__(self, _):
        if not self.is_fixed:
            error = ValueError("no stock")
            setattr(error, FATAL, self._is_fatal)
            raise error


def for_each_kind(scenario):
    """Turn a scenario into a test. Only the main kinds also run without signatures."""
    cases = [(kind, False) for kind in MAIN_KINDS] + [(kind, True) for kind in MAIN_KINDS + OTHER_KINDS]

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("kind", "signed"), cases, ids=[f"{kind.name}{'-signed' * signed}" for kind, signed in cases]
    )
    def test(kind, signed):
        async def run(sim):
            async with aclosing(HookedFleet(sim, kind)) as fleet:
                await scenario(fleet)

        Simulation(signed=signed, fail_on_stopped_work=True).run(run)

    return test


@for_each_kind
async def test_hook_runs_once_before_the_failure_is_listed(fleet):
    seen = []

    async def list_failures(ctx):
        await asyncio.sleep(5)
        seen.append(await fleet.failures())
        return ctx.idempotency_key

    fleet.hook = list_failures
    assert "no stock" in await fleet.fail(Bug())
    await asyncio.sleep(60)
    [failed] = fleet.calls
    assert (failed.error.error_type, seen) == ("ValueError", [[]])
    assert failed.message.occurrences == 1 if fleet.kind is CRON else failed.message == Task(key="A")
    assert failed.id
    assert fleet.keys[0] != fleet.runs[0].idempotency_key


@for_each_kind
async def test_hook_does_not_run_if_a_retry_succeeds(fleet):
    async def fail_once(_):
        if len(fleet.runs) == 1:
            raise ConnectionRefusedError

    await fleet.start(fail_once)
    fleet.submit("A")
    assert await fleet.wait(lambda: fleet.done, 120)
    assert not fleet.calls


@pytest.mark.sampled(2)
@for_each_kind
async def test_hook_runs_after_repeated_crashes_and_survives_a_crash_of_its_own(fleet):
    async def crash_once(ctx):
        fleet.keys.append(ctx.idempotency_key)
        if len(fleet.calls) == 1:
            await fleet.crash(ctx.node)

    fleet.hook = crash_once
    assert "failed too" not in await fleet.fail(lambda run: fleet.crash(run.node))
    assert [failed.error.error_type for failed in fleet.calls] == ["Lost", "Lost"]
    assert fleet.keys[0] == fleet.keys[1]


@for_each_kind
async def test_handler_never_runs_again_once_its_hook_has_started(fleet):
    bug = Bug(is_fatal=True)

    async def crash_once(ctx):
        if not bug.is_fixed:
            bug.is_fixed = True
            await fleet.crash(ctx.node)

    fleet.hook = crash_once
    assert "no stock" in await fleet.fail(bug)
    assert (len(fleet.runs), fleet.done) == (1, [])
    assert [str(failed.error) for failed in fleet.calls] == [str(fleet.calls[0].error)] * 2
    with pytest.raises(Refused, match="--as-new"):  # Nobody knows what the first attempt has done.
        await fleet.retry()


@pytest.mark.sampled(2)
@for_each_kind
async def test_hook_that_always_crashes_gets_five_attempts(fleet):
    fleet.hook = lambda ctx: fleet.crash(ctx.node)
    reason = await fleet.fail(Bug())
    assert "no stock" in reason
    assert "failed too: attempt 5 did not finish" in reason
    assert len(fleet.calls) == 5


@for_each_kind
async def test_hook_with_a_bug_is_listed_beside_the_error_of_the_work(fleet):
    async def fail(_):
        raise KeyError("account")

    fleet.hook = fail
    bug = Bug()
    reason = await fleet.fail(bug)
    assert "no stock" in reason
    assert "failed too: KeyError: 'account'" in reason
    bug.is_fixed = True
    await fleet.retry()
    assert await fleet.wait(lambda: fleet.done, 60)


@pytest.mark.sampled(2)
@for_each_kind
async def test_hook_waits_out_an_outage_with_one_key(fleet):
    async def refund(ctx):
        fleet.keys.append(ctx.idempotency_key)
        if fleet.sim.now() < 100:
            raise ConnectionRefusedError

    fleet.hook = refund
    reason = await fleet.fail(Bug(is_fatal=True))
    assert "no stock" in reason
    assert "failed too" not in reason
    assert (len(fleet.runs), len(set(fleet.keys))) == (1, 1)
    assert len(fleet.keys) > 5


@for_each_kind
async def test_hook_without_an_effect_allows_a_plain_retry_and_runs_again_after_it(fleet):
    fleet.hook = do_nothing
    bug = Bug()
    await fleet.fail(bug)
    await fleet.retry()
    await fleet.listed()
    assert len(fleet.calls) == 2
    bug.is_fixed = True
    await fleet.retry()
    assert await fleet.wait(lambda: fleet.done, 60)


@for_each_kind
async def test_retry_as_new_gives_the_work_and_its_hook_new_keys(fleet):
    assert "--as-new" in await fleet.fail(Bug())
    for force in False, True:
        with pytest.raises(Refused, match="on_final_failure"):
            await fleet.retry(force=force)
    await fleet.retry(Resolution.NEW)
    await fleet.listed()
    assert fleet.runs[0].idempotency_key != fleet.runs[-1].idempotency_key
    assert len(set(fleet.keys)) == 2


@for_each_kind
async def test_retry_with_the_recorded_calls_keeps_all_keys(fleet):
    bug = Bug()
    await fleet.fail(bug)
    await fleet.retry(Resolution.RECORDED)
    await fleet.listed()
    assert fleet.keys == [fleet.keys[0]] * 2
    bug.is_fixed = True
    await fleet.retry(Resolution.RECORDED)
    assert await fleet.wait(lambda: fleet.done, 60)
    assert len({run.idempotency_key for run in fleet.runs}) == 1


@for_each_kind
async def test_step_of_a_hook_counts_as_an_effect(fleet):
    fleet.hook = lambda ctx: ctx.step("refund", do_nothing)
    await fleet.fail(Bug())
    with pytest.raises(Refused, match="on_final_failure"):
        await fleet.retry()


@for_each_kind
async def test_hook_that_a_deployment_interrupts_ends_in_the_next_release(fleet):
    async def hang_once(ctx):
        fleet.keys.append(ctx.idempotency_key)
        if len(fleet.calls) == 1:
            await asyncio.Event().wait()

    fleet.hook = hang_once
    await fleet.start(Bug(is_fatal=True))
    fleet.submit("A")
    await fleet.wait(lambda: fleet.calls, 120)
    await fleet.add_worker()
    await fleet.sim.stop(fleet.workers[0])
    assert "failed too" not in await fleet.listed()
    assert (len(fleet.runs), fleet.keys) == (1, [fleet.keys[0]] * 2)


@for_each_kind
async def test_release_without_the_hook_lists_the_work_that_the_hook_may_have_undone(fleet):
    fleet.hook = lambda _: asyncio.Event().wait()
    bug = Bug(is_fatal=True)
    await fleet.start(bug)
    fleet.submit("A")
    await fleet.wait(lambda: fleet.calls, 120)
    bug.is_fixed = True
    fleet.sim.crash(fleet.workers[0])
    fleet._worker_class = fleet._worker_class.__base__
    await fleet.add_worker()
    assert "--as-new" in await fleet.listed()
    assert not fleet.done
    await fleet.retry(Resolution.NEW)
    assert await fleet.wait(lambda: fleet.done, 60)
