"""Failed turns are listed until they are retried or dismissed."""

import asyncio
from contextlib import nullcontext

import pytest

from agentbus import Agent, AgentBusError, HandlerFailed, Refused, rpc
from agentbus._inspection._broker_problems import _backlog
from agentbus._inspection._durable_names import DurableStatus
from agentbus._inspection._failed_turns import FailedTurns
from agentbus._inspection._timelines import turn_timeline
from agentbus._inspection._turns import TurnFinder
from agentbus._lowlevel._speakers import UserSpeaker
from agentbus._turns import _durable_rpc, _failed_turns
from agentbus._turns._failed_turns import dismiss
from agentbus._turns._manual_retry import request_retry
from agentbus.agents._handler_context import bus_of
from agentbus.cli.commands._durable import _confirmed
from agentbus.errors import DeadlineExceeded, StorageFailed, Unauthorized
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.users import User

from .test_renamed_methods import NewShop
from .transfers import Done, Teller, Transfer


class Office:
    async def open(self, sim):
        self.sim = sim
        self.teller = Teller()
        self.bank = await sim.node("bank", agents=[self.teller])
        self.web = await sim.node("web")
        bus_of(self.web).users.gateways["web"] = True
        self.desk = await sim.node("desk")
        self.finder = await TurnFinder.open(self.desk)

    async def fail(self, plan="", *, caller=None, note=b"", **options):
        """Send a transfer that fails, and return the list of failed turns."""
        with pytest.raises(AgentBusError):
            await (caller or self.web).request(Transfer(plan=plan, note=note), Done, to="teller", **options)
        return await self.listed()

    async def listed(self):
        await self.sim.sleep(2)
        return [each.failed for each in await self.finder.failed()]

    async def steps(self, turn):
        timeline = await turn_timeline(self.desk, self.finder.bucket, turn)
        return [(each.name, each.error) for each in timeline.entries if each.kind == "step"]

    async def fix_and_retry(self, failed, **options):
        self.teller.error = None
        turn = await request_retry(self.desk, failed, **options)
        await self.sim.sleep(1)
        return turn

    def warnings(self):
        return [each for each in self.sim.logs if each["level"] == "warning" and "a turn has failed" in each["event"]]


def run(scenario, **options):
    async def main(sim):
        office = Office()
        await office.open(sim)
        await scenario(office)

    Simulation(seed=1, **options).run(main)


def test_retry_is_refused_by_a_release_without_durable_methods():
    async def scenario(office):
        [failed] = await office.fail()
        await office.sim.stop("bank")
        await office.sim.node("next", agents={"teller": Agent()})
        with pytest.raises(Refused, match="has no durable method"):
            await request_retry(office.desk, failed)
        assert len(await office.listed()) == 1

    run(scenario)


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("request_id", [None, "t-7"])
def test_retries_keep_the_steps_the_key_the_sender_the_user_and_the_budget(signed, request_id):
    async def scenario(office):
        ann = User("issuer", "ann")
        [failed] = await office.fail(caller=UserSpeaker(office.web, ann), id=request_id, budget="fees")
        assert [each["turn"] for each in office.warnings()] == [failed.id]
        second = await request_retry(office.desk, failed)
        [failed] = await office.listed()
        assert failed.id == second
        await office.fix_and_retry(failed)
        assert office.teller.calls == ["withdraw", "deposit"]
        assert office.teller.deposits == [(office.teller.deposits[0][0], "web", ann, "fees")] * 3
        assert await office.finder.bucket.keys("*.failed-turns.>") == ()

    run(scenario, signed=signed)


@pytest.mark.parametrize(
    ("plan", "error", "count"),
    [
        ("refuse", None, 0),
        ("fail early", KeyError(), 0),
        ("only deposit", Refused("closed"), 0),
        ("only deposit", KeyError(), 1),
        ("", Refused("closed"), 1),
        ("publish", KeyError(), 1),
    ],
)
def test_error_that_a_caller_receives_is_listed_only_after_an_effect(plan, error, count):
    async def scenario(office):
        office.teller.error = error
        assert len(await office.fail(plan)) == len(office.warnings()) == count

    run(scenario)


def test_error_that_nobody_receives_is_listed_without_an_effect():
    async def scenario(office):
        async with office.web.stream(Transfer(plan="fail early"), Done, to="teller") as reply:
            await anext(reply)
        await office.sim.sleep(10)
        assert len(await office.listed()) == 1

    run(scenario)


@pytest.mark.slow
def test_error_that_another_host_has_delivered_is_not_listed():
    async def scenario(office):
        await office.sim.node("second", agents=[Teller()])
        await asyncio.gather(*(office.fail("fail early") for _ in range(8)))
        assert await office.finder.bucket.keys("*.turns.*")
        assert await office.listed() == []

    run(scenario)


def test_turn_in_an_outage_is_shown_as_retrying_instead_of_failed():
    async def scenario(office):
        office.teller.error = TimeoutError("the bank is away")
        async with office.web.stream(Transfer(), Done, to="teller") as reply:
            await anext(reply)
        await office.sim.sleep(20)
        [turn] = await office.finder.unfinished()
        assert (turn.id, turn.activity, await office.listed()) == (reply.id, "retrying", [])
        assert "the bank is away" in turn.error

    run(scenario)


class Reporter(Agent):
    def __init__(self):
        self.failures = 2

    def report(self):
        if self.failures:
            self.failures -= 1
            raise KeyError("account")

    @rpc(Transfer, Transfer, durable=True)
    async def write(self, order, ctx):
        yield Transfer(plan="accepted")
        yield Transfer(plan=f"draft {self.failures}")
        await ctx.step("report", self.report)
        await ctx.sleep(30)


@pytest.mark.parametrize("status", ["completed", "cancelled"])
def test_id_of_a_failed_turn_leads_to_its_last_retry(status):
    async def scenario(office):
        async def follow(after):
            async with office.web.follow(reply.id, Transfer, after=after) as chunks:
                return [each.plan async for each in chunks]

        await office.sim.node("press", agents=[Reporter()])
        async with office.web.stream(Transfer(), Transfer, to="reporter") as reply:
            await anext(reply)
        for _ in range(2):
            await request_retry(office.desk, *await office.listed())
        if status == "cancelled":
            await office.web.cancel(reply.id)
        else:
            assert [await follow(0), await follow(1)] == [["accepted", "draft 0"], ["draft 0"]]
            with pytest.raises(HandlerFailed):
                await follow(2)
        assert (await office.web.turn_state(reply.id, Transfer)).status == status

    run(scenario, signed=True)


def test_warning_has_the_traceback_of_the_step():
    async def scenario(office):
        office.teller.error = AssertionError()
        await office.fail()
        [warning] = office.warnings()
        assert "in deposit" in warning["exception"]

    run(scenario)


def test_sleep_is_shown_by_its_due_time_instead_of_a_step():
    async def scenario(office):
        async with office.web.stream(Transfer(plan="sleep"), Done, to="teller") as reply:
            await anext(reply)
        await office.sim.sleep(5)
        [turn] = await office.finder.unfinished()
        assert await office.steps(turn) == [("withdraw", "")]
        *_, sleep = (await turn_timeline(office.desk, office.finder.bucket, turn)).entries
        assert sleep.due_s - turn.changed_s == pytest.approx(3000, abs=1)

    run(scenario)


class Shop(Agent):
    @rpc(Transfer, Done, durable=True)
    async def buy(self, order, ctx):
        try:
            return await ctx.step("pay", lambda: ctx.request(order, Done, to="teller"))
        except HandlerFailed:
            if order.plan != "cancel the order":
                raise
            return Done()


def test_turn_whose_calling_turn_has_handled_the_error_needs_force():
    async def scenario(office):
        await office.sim.node("shop", agents=[Shop()])
        await office.web.request(Transfer(plan="cancel the order"), Done, to="shop")
        [failed] = await office.listed()
        with pytest.raises(Refused, match="requested by another turn"):
            await office.fix_and_retry(failed)
        await office.fix_and_retry(failed, force=True)
        assert office.teller.calls == ["withdraw", "deposit"]

    run(scenario)


def test_retry_of_the_calling_turn_finishes_both_turns():
    async def scenario(office):
        await office.sim.node("shop", agents=[Shop()])
        with pytest.raises(HandlerFailed):
            await office.web.request(Transfer(), Done, to="shop")
        await office.fix_and_retry(*[each for each in await office.listed() if each.agent == "shop"])
        assert (office.teller.calls, await office.listed()) == (["withdraw", "deposit"], [])

    run(scenario)


def test_timeout_does_not_promise_a_turn_whose_request_is_not_stored(monkeypatch):
    async def scenario(office):
        monkeypatch.setattr(_durable_rpc.DetachedRequests, "detach", lambda *_: asyncio.Event().wait())
        with pytest.raises(DeadlineExceeded, match="continues only if its request was stored"):
            await office.web.request(Transfer(), Done, to="teller", id="t-7", timeout_s=1)
        monkeypatch.undo()
        office.teller.error = None
        await office.web.request(Transfer(), Done, to="teller", id="t-7")
        assert (office.teller.calls, await office.finder.unfinished()) == (["withdraw", "deposit"], [])

    run(scenario)


def test_error_outside_the_steps_needs_force_after_a_step():
    async def scenario(office):
        [failed] = await office.fail("bug")
        with pytest.raises(Refused, match="pass --force"):
            await office.fix_and_retry(failed)
        await office.fix_and_retry(failed, force=True)
        assert office.teller.calls == ["withdraw", "deposit"]

    run(scenario)


def test_compensated_step_never_runs_again():
    async def scenario(office):
        [failed] = await office.fail("compensate")
        with pytest.raises(Refused, match="may have undone"):
            await office.fix_and_retry(failed)
        await office.fix_and_retry(failed, force=True)
        assert office.teller.calls == ["withdraw", "refund"]
        await dismiss(office.finder.bucket, *await office.listed())
        assert await office.finder.bucket.keys("*.failed-turns.>") == ()

    run(scenario)


@pytest.mark.parametrize("operators", [0, 1, 2])
@pytest.mark.parametrize("delay_s", [0, 0.005, 0.3, 2])
def test_caller_and_operators_together_finish_a_turn_once(operators, delay_s):
    async def scenario(office):
        [failed] = await office.fail(id="t-7")
        office.teller.error = None
        retries = asyncio.gather(*(office.fix_and_retry(failed) for _ in range(operators)), return_exceptions=True)
        await asyncio.sleep(delay_s)
        await office.web.request(Transfer(), Done, to="teller", id="t-7")
        await retries
        assert await office.listed() == []
        assert office.teller.calls == ["withdraw", "deposit"]

    run(scenario)


def test_concurrent_retries_of_a_turn_without_an_id_start_one_turn():
    async def scenario(office):
        [failed] = await office.fail()
        assert len(set(await asyncio.gather(*(office.fix_and_retry(failed) for _ in range(2))))) == 1
        assert office.teller.calls == ["withdraw", "deposit"]

    run(scenario)


@pytest.mark.parametrize("is_repeated", [False, True])
def test_record_is_written_after_a_storage_outage_unless_the_caller_has_retried(monkeypatch, is_repeated):
    async def unavailable(*_):
        monkeypatch.undo()
        await asyncio.sleep(5)
        raise StorageFailed("the storage did not respond")

    async def scenario(office):
        monkeypatch.setattr(_failed_turns, "_write", unavailable)
        assert await office.fail(id="t-7") == []
        if is_repeated:
            office.teller.error = None
            await office.web.request(Transfer(), Done, to="teller", id="t-7")
        await office.sim.sleep(15)
        assert len(await office.listed()) == (0 if is_repeated else 1)

    run(scenario)


@pytest.mark.slow
def test_late_retry_needs_force_but_no_journal():
    async def scenario(office):
        [failed] = await office.fail(id="t-7")
        await office.sim.stop("bank")
        await office.sim.skip(2 * 86400)
        for key in await office.finder.bucket.keys("*.turns.>"):
            await office.finder.bucket.purge(key)
        office.teller = Teller()
        await office.sim.node("new", agents=[office.teller])
        [turn] = await office.finder.find("t-7")
        assert [(name, bool(error)) for name, error in await office.steps(turn)] == [
            ("withdraw", False),
            ("deposit", True),
        ]
        with pytest.raises(Refused, match="over a day ago"):
            await office.fix_and_retry(failed)
        await office.fix_and_retry(failed, force=True)
        assert office.teller.calls == ["deposit"]

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("request_id", [None, "t-7"])
def test_failed_turn_stays_listed_for_months(request_id):
    async def scenario(office):
        [failed] = await office.fail(id=request_id, note=bytes(10_000))
        await office.sim.skip(60 * 86400)
        assert await office.listed() == [failed]
        if request_id:
            office.teller.error = None
            await office.web.request(Transfer(note=bytes(10_000)), Done, to="teller", id=request_id)
        else:
            await office.fix_and_retry(failed, force=True)
        assert office.teller.calls == ["withdraw", "deposit"]
        assert not await office.listed()

    run(scenario)


@pytest.mark.slow
def test_turn_that_fails_in_a_full_bucket_is_listed_when_there_is_room(monkeypatch):
    monkeypatch.setattr("agentbus._turns._journal_sweeper.ENDED_S", 10.0)

    async def main(sim):
        bucket = await Bucket.open(await sim.node("first"), "checkpoints", max_bytes=1 << 20)
        await bucket.put("ballast", bytes(700 << 10))
        office = Office()
        await office.open(sim)
        assert not await office.fail(note=bytes(400 << 10))
        await bucket.put("more", bytes(220 << 10))
        await sim.sleep(130)
        await bucket.delete("ballast")
        await sim.sleep(60)
        await office.fix_and_retry(*await office.listed())
        assert office.teller.calls == ["withdraw", "deposit"]

    Simulation(seed=1).run(main)


@pytest.mark.parametrize("renewers", [("operator",), ()])
def test_old_turn_is_retried_only_with_its_user(monkeypatch, renewers):
    async def scenario(office):
        ann = User("issuer", "ann")
        [failed] = await office.fail(caller=UserSpeaker(office.web, ann))
        await office.sim.skip(31 * 86400)
        with nullcontext() if renewers else pytest.raises(Refused, match="cannot be verified"):
            await office.fix_and_retry(failed, force=True)
        assert [user for _, _, user, _ in office.teller.deposits] == [ann] * (1 + len(renewers))

    monkeypatch.setattr("agentbus.security._user_signatures.RENEWERS", renewers)
    run(scenario, signed=True)


def test_only_an_operator_may_retry():
    async def scenario(office):
        member = await office.sim.node("member", agents={"other": Agent()})
        with pytest.raises(Unauthorized, match="role operator"):
            await request_retry(member, *await office.fail())

    run(scenario, signed=True)


def test_retry_is_refused_after_the_caller_has_started_over():
    async def scenario(office):
        [failed] = await office.fail(id="t-7")
        for key in await office.finder.bucket.keys("*.turns.>"):
            await office.finder.bucket.purge(key)
        office.teller.error = None
        await office.web.request(Transfer(), Done, to="teller", id="t-7")
        with pytest.raises(Refused, match="has repeated its request"):
            await office.fix_and_retry(failed)

    run(scenario)


def test_retry_is_refused_after_the_method_was_renamed():
    async def scenario(office):
        [failed] = await office.fail()
        await office.sim.stop("bank")
        await office.sim.node("new", agents={"teller": NewShop()})
        with pytest.raises(Refused, match="lacks the durable method 'transfer'"):
            await office.fix_and_retry(failed)

    run(scenario)


def test_problem_follows_the_list_from_poll_to_poll():
    async def scenario(office):
        observer = FailedTurns(office.desk, "default", 5)

        async def counts():
            await observer.read([office.finder.bucket.stream])
            return [problem.count for problem in observer.problems()]

        await office.fail()
        assert await counts() == [1]
        first, second = await office.fail()
        assert await counts() == [2]
        await dismiss(office.finder.bucket, first)
        assert await counts() == [1]
        await office.fix_and_retry(second)
        assert await counts() == []

    run(scenario)


@pytest.mark.parametrize(("name", "advice"), [("turns-teller-transfer", "unfinished turns"), ("books", "durable name")])
def test_queue_without_a_subscriber_is_not_called_unused_if_it_has_turns(name, advice):
    [problem] = _backlog(DurableStatus(name=name, waiting=1), False, 0.0, "default")
    assert advice in problem.own_remedy


@pytest.mark.parametrize(("name", "text"), [("turns-teller-transfer", "2 unfinished turns"), ("books", "2 unhandled")])
def test_durable_rm_says_that_a_queue_has_turns(name, text, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", None)
    assert not _confirmed(DurableStatus(name=name, waiting=2))
    assert text in capsys.readouterr().err
