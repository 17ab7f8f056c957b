"""With ``healing=True``, a failing agent is restarted before its node, and not at all if that cannot help."""

from collections.abc import Callable, Iterable
from contextlib import suppress

import pytest

from agentbus import Agent, Context, Message, rpc
from agentbus.errors import AgentBusError
from agentbus.healing import Action, Healing, Known, Policy, Restart, Trouble, on_fault
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow


class Lookup(Message, package="remedies"):
    pass


class Ping(Message, package="remedies"):
    pass


def remedies(
    fails: Callable[[Context, int], bool],
    *,
    only_one: bool = False,
    pings: int = 0,
    one_caller: bool = False,
    policy: Policy | None = None,
) -> list[str]:
    """Return what three nodes do to themselves in two minutes. `fails` also takes the number of the instance."""
    instances: list[object] = []

    class Catalog(Agent):
        singleton = only_one

        def __init__(self) -> None:
            self.number = len(instances)
            instances.append(self)

        @rpc(Lookup, Lookup)
        async def look_up(self, lookup: Lookup, ctx: Context) -> Lookup:
            if fails(ctx, self.number):
                raise ValueError("no such entry")
            return lookup

        @rpc(Ping, Ping)
        async def ping(self, ping: Ping, ctx: Context) -> Ping:
            return ping

    async def scenario(sim: Simulation) -> None:
        for name in "abc":
            await sim.node(name, agents=[Catalog()], healing=Healing(policy=policy))
        busy, quiet, web = [await sim.node(name) for name in ("busy", "quiet", "web")]
        await sim.sleep(3)
        for step in range(600):
            with suppress(AgentBusError):
                for _ in range(pings):
                    await web.request(Ping(), Ping, to="catalog")
                await (busy if step % 25 or one_caller else quiet).request(Lookup(), Lookup, to="catalog")
            await sim.sleep(0.2)

    simulation = Simulation(1)
    simulation.run(scenario)
    entries = (each for each in simulation.logs if each["event"] == "healing")
    found = (each for each in entries if each["outcome"].startswith(("restarting", "not restarted")))
    return [each["outcome"] if each["action"] == "report" else f"{each['action']} {each['node']}" for each in found]


@pytest.mark.extended
@pytest.mark.parametrize(("only_one", "pings"), [(False, 10), (True, 1)])
def test_broken_instance_is_restarted_alone_also_beside_a_busy_behavior(only_one: bool, pings: int) -> None:
    assert remedies(lambda _, instance: instance == 0, only_one=only_one, pings=pings) == ["restart-agent a"]


@pytest.mark.extended
def test_node_restarts_if_its_agent_fails_again_while_the_copies_succeed() -> None:
    assert remedies(lambda ctx, _: ctx.node == "a") == ["restart-agent a", "restart a"]


@pytest.mark.extended
def test_only_caller_of_a_behavior_is_not_blamed_if_the_copies_answer_it() -> None:
    assert remedies(lambda _, instance: instance == 0, pings=1, one_caller=True) == ["restart-agent a"]


@pytest.mark.extended
@pytest.mark.parametrize("one_caller", [False, True])
def test_one_callers_bad_input_restarts_nothing(one_caller: bool) -> None:
    found = remedies(lambda ctx, _: ctx.sender == "busy", only_one=True, pings=1, one_caller=one_caller)
    assert set(found) == {"not restarted: the caller 'busy' causes nearly all failures, and others succeed"}


@pytest.mark.extended
def test_failures_that_follow_a_singleton_move_it_only_once() -> None:
    first, *later = remedies(lambda _ctx, _instance: True, only_one=True)
    assert first == "restart-agent a"
    assert set(later) == {"not restarted: the failures have followed the singleton from another node"}


def test_restart_in_a_users_rule_restarts_the_node() -> None:
    class Strict(Policy):
        @on_fault("erring")
        def erring(self, fault: Trouble, known: Known) -> Iterable[Action]:
            return [Restart()]

    assert remedies(lambda _, instance: instance == 0, policy=Strict()) == ["restart a"]
