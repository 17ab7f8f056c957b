"""The work of a turn inherits its priority and tenant, which reorder only the work of one sender."""

import asyncio

import pytest

from agentbus import Agent, Message, cooperative, on, rpc
from agentbus._lowlevel._speakers import UserSpeaker
from agentbus._support._line import Rank
from agentbus.agents._ranks import rank_of
from agentbus.bidding import _offer_window
from agentbus.entities import Entity
from agentbus.testing import Simulation
from agentbus.users import NO_USER
from tests.entities.journal import simulated


class Task(Message, package="ranks"):
    urgency: int
    customer: str
    names: list[str]


class Part(Message, package="ranks"):
    name: str


class Relay(Message, package="ranks"):
    name: str


def sender(send):
    """Return an agent whose turn calls `send(ctx, part)` for each name of its task, all at once."""

    class Sender(Agent):
        @rpc(Task, Task, durable=True, priority="urgency", tenant="customer")
        async def run(self, task, ctx):
            await ctx.step("send", self.send_all, list(task.names), ctx)
            return task

        async def send_all(self, names, ctx):
            await asyncio.gather(*(send(ctx, Part(name=name)) for name in names))

    return Sender()


def receiver(decorator, seen, is_singleton=False):
    """Return an agent that needs a second for a part, and adds its name and rank to the dict `seen`."""

    async def take(self, part, ctx):
        seen[part.name] = rank_of(ctx)
        await asyncio.sleep(1)
        return part

    def cost(self, part):
        return 1.0

    members = {"take": decorator(take), "singleton": is_singleton}
    if hasattr(members["take"], "cost"):
        members["cost"] = members["take"].cost(cost)
    return type("Receiver", (Agent,), members)()


def run(node, names, to="sender", **rank):
    return asyncio.create_task(node.request(Task(names=names, **rank), Task, to=to, timeout_s=1000))


def numbered(prefix, count):
    return [f"{prefix}{number}" for number in range(count)]


def delegate(ctx, part, deadline_s=600):
    return ctx.delegate(part, Part, deadline_s=deadline_s)


def publish(ctx, part):
    return ctx.publish(part, durable=True)


def request(ctx, part):
    return ctx.request(part, Part, to="receiver", timeout_s=600)


@pytest.mark.parametrize(
    ("send", "decorator"),
    [
        (request, rpc(Part, Part)),
        (request, rpc(Part, Part, durable=True)),
        (delegate, cooperative(Part, Part)),
        (publish, on(Part, durable="parts")),
        (lambda ctx, part: ctx.publish(part), on(Part)),
    ],
    ids=["request", "turn", "job", "durable event", "live event"],
)
def test_nested_work_inherits_the_rank_for_its_sender(send, decorator):
    async def scenario(sim):
        await sim.node("b", agents={"receiver": receiver(decorator, seen := {})})
        await run(await sim.node("a", agents={"sender": sender(send)}), ["one", "two"], urgency=-3, customer="acme")
        await sim.sleep(3)
        assert seen == dict.fromkeys(["one", "two"], Rank(-3, "acme", "sender"))

    Simulation().run(scenario)


@simulated
async def test_rank_passes_through_a_batch_of_live_events(sim):
    class Relayer(Agent):
        @on(Relay)
        async def relay(self, relay, ctx):
            await ctx.publish(Part(name=relay.name))

    await sim.node("b", agents={"receiver": receiver(on(Part), seen := {}), "relayer": Relayer()})
    node = await sim.node("a", agents={"sender": sender(lambda ctx, part: ctx.publish(Relay(name=part.name)))})
    await run(node, numbered("part", 5), urgency=2, customer="acme")
    await sim.sleep(6)
    assert list(seen.values()) == [Rank(2, "acme", "relayer")] * 5


@simulated
async def test_method_with_a_tenant_of_its_own_inherits_no_priority(sim):
    await sim.node("b", agents={"receiver": receiver(rpc(Part, Part, durable=True, tenant="name"), seen := {})})
    await run(await sim.node("a", agents={"sender": sender(request)}), ["one"], urgency=9, customer="acme")
    assert seen == {"one": Rank(0, "one")}


@simulated
async def test_client_of_a_gateway_starts_without_a_rank(sim):
    await sim.node("b", agents={"receiver": receiver(rpc(Part, Part), seen := {})})
    gateway = sender(lambda ctx, part: request(UserSpeaker(ctx.speaking_as("client"), NO_USER), part))
    await run(await sim.node("a", agents={"sender": gateway}), ["one"], urgency=9, customer="acme")
    assert seen == {"one": Rank(0, "", "client")}


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("window", [128, 4])
@pytest.mark.parametrize("rank", [{"urgency": 1}, {"customer": "small"}], ids=["priority", "tenant"])
def test_job_overtakes_in_the_mailbox_and_in_the_window(monkeypatch, signed, window, rank):
    async def scenario(sim):
        await sim.node("b", agents={"receiver": receiver(cooperative(Part, Part), seen := {})})
        node = await sim.node("a", agents={"sender": sender(delegate)})
        bulk = run(node, numbered("bulk", 20))
        await sim.sleep(2)
        await asyncio.gather(bulk, run(node, ["urgent"], **rank))
        assert list(seen).index("urgent") <= 5
        assert len(seen) == 21

    monkeypatch.setattr(_offer_window, "MIN_JOBS", window)
    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("buyer", ["a", "other"])
@pytest.mark.parametrize("window", [128, 4])
def test_job_with_an_early_deadline_overtakes(monkeypatch, buyer, window):
    async def scenario(sim):
        await sim.node("b", agents={"receiver": receiver(cooperative(Part, Part), seen := {})})
        nodes = {name: await sim.node(name) for name in ("a", "other")}
        bulk = asyncio.gather(*(delegate(nodes["a"], Part(name=name)) for name in numbered("bulk", 30)))
        await sim.sleep(2)
        await delegate(nodes[buyer], Part(name="urgent"), deadline_s=5)
        await bulk
        assert len(seen) == 31

    monkeypatch.setattr(_offer_window, "MIN_JOBS", window)
    Simulation().run(scenario)


@simulated
async def test_priorities_of_one_buyer_do_not_delay_another_buyer(sim):
    await sim.node("b", agents={"receiver": receiver(cooperative(Part, Part), seen := {})})
    node = await sim.node("a", agents={"greedy": sender(delegate), "modest": sender(delegate)})
    await asyncio.gather(run(node, numbered("g", 10), "greedy", urgency=9), run(node, numbered("m", 10), "modest"))
    assert 4 <= sum(name.startswith("m") for name in list(seen)[:10]) <= 6


@simulated
async def test_full_mailbox_of_ordered_jobs_makes_room_for_another_buyer(sim):
    await sim.node("b", agents={"receiver": receiver(cooperative(Part, Part, mailbox=6), seen := {})})
    node = await sim.node("a", agents={"sender": sender(delegate)})
    bulk = run(node, numbered("bulk", 7), urgency=1)
    await sim.sleep(0.9)
    await delegate(node, Part(name="other"))
    await bulk
    assert (list(seen).index("other"), len(seen)) == (2, 8)


class Keeper(Entity):
    state = Part

    @rpc(Relay, Relay, key=lambda _: "only")
    async def change(self, relay, ctx):
        await ctx.publish(Part(name=relay.name), durable=True)
        return relay


def change_entity(ctx, part):
    return ctx.request(Keeper.change, Relay(name=part.name), to="keeper")


@pytest.mark.parametrize(
    ("send", "is_singleton", "place"),
    [(publish, False, 1), (publish, True, 5), (change_entity, False, 5)],
    ids=["ordinary", "to a singleton", "from an entity"],
)
def test_fetched_durable_events_are_ordered_unless_their_order_matters(send, is_singleton, place):
    async def scenario(sim):
        seen, gate = [], asyncio.Event()

        class Receiver(Agent):
            singleton = is_singleton

            @on(Part, durable="parts")
            async def take(self, part, ctx):
                if part.name != "quick":  # A quick handler fetches far ahead.
                    seen.append(part.name)
                    await gate.wait()

        await sim.node("b", agents=[Receiver()])
        node = await sim.node("a", agents={"sender": sender(send), "keeper": Keeper()})
        await run(node, ["quick"])
        await sim.sleep(1)
        await run(node, numbered("bulk", 5), urgency=-1)
        await run(node, ["urgent"], urgency=1)
        await sim.sleep(0.1)
        gate.set()
        await sim.until(lambda: len(seen) == 6)
        assert seen.index("urgent") == place

    Simulation().run(scenario)
