"""The kinds of repetition. Each scenario repeats one sender's orders for all routes in one simulation."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from agentbus import AgentBusError, Busy, Refused
from agentbus.middleware import retry
from agentbus.testing import Simulation

from ..durable_conformance.kinds import ENTITY_REQUEST, EVENTS, HANDLERS, SINGLETON_EVENT, STEP
from .programs import ROUTES, SENDERS, TURN, TURNS, Program, guard, route_of, sender_name

AFTER_WINDOW_S = 600
"""By this time, the broker has forgotten the ids of events."""
AFTER_RECEIPTS_S = 60 * 3600
CLIENT_ATTEMPTS = 8


class Deployment:
    """The nodes of one scenario. Each order has the name of its route."""

    def __init__(self, sim, program, kind, signed, orders):
        self.sim = sim
        self.program = program
        self.kind = kind
        self.signed = signed
        self.orders = orders
        self.sender_options = {}
        self.faults = Counter()  # how often a hook has run for each order
        self._calls = []
        self._node_numbers = count(1)

    async def start(self):
        self.client = await self._add_node("client", {})
        await self.add_receivers()
        await self.add_sender()

    async def add_receivers(self):
        self.receivers = (await self._add_node("receivers", self.program.receivers())).name

    async def add_sender(self):
        """Start a sender. It gets a new agent name if no message or state is tied to the name."""
        name = f"clerk{next(self._node_numbers)}" if self.kind.named_by_node else sender_name(self.kind)
        agent = self.program.sender(self.kind, **self.sender_options)
        self.sender = (await self._add_node("sender", {name: agent})).name

    async def _add_node(self, role, agents):
        name = f"{role}{next(self._node_numbers)}"
        signing = guard(name, "agent" if agents else "operator") if self.signed else None
        return await self.sim.node(name, agents=agents, guard=signing, drain_s=0.5)

    async def restart_after(self, seconds):
        """Replace all nodes. They are stopped meanwhile, because idle nodes would make the wait expensive."""
        for call in self._calls:
            call.cancel()
        for name in (self.sender, self.receivers, self.client.name):
            await self.sim.stop(name)
        await asyncio.sleep(seconds)
        await self.start()

    def submit(self):
        self._calls = [asyncio.create_task(self._call(order)) for order in self.orders]

    async def _call(self, order):
        """Repeat a failed request with the same id, as the provider of a webhook does."""
        for _ in range(CLIENT_ATTEMPTS):
            with suppress(AgentBusError):
                return await self.program.submit(self.client, self.kind, order)
            await asyncio.sleep(1)
        return None

    def fault(self, action, times=1):
        """Return a hook that awaits `action()` in its first calls for each order."""

        async def hook(order, ctx):
            self.faults[order] += 1
            if self.faults[order] <= times:
                await action()

        return hook

    async def run_to_fault(self):
        await self.start()
        self.submit()
        await self.sim.until(lambda: len(self.faults) == len(self.orders), every_s=0.1)

    async def finish(self, orders=None):
        awaited = set(self.orders if orders is None else orders)
        await self.sim.until(lambda: self.program.finished >= awaited, timeout_s=120, every_s=0.5)
        await asyncio.wait(self._calls)
        await asyncio.sleep(2)  # Events are still on their way.


def raising(error):
    async def fail():
        raise error("an injected fault")

    return fail


async def hang():
    await asyncio.Event().wait()


@dataclass(frozen=True)
class Scenario:
    repeat: Callable
    senders: tuple
    overlaps: bool  # whether the fault must find all orders in progress

    def payments(self, kind, variant):
        """Return the number of payments for each route.

        `variant` consists of the words ``signed`` and ``reading``.
        """
        if self.overlaps and kind is SINGLETON_EVENT:  # It handles one order at a time.
            return {order: self._run(kind, variant, [order])[order] for order in ROUTES}
        return self._run(kind, variant, ROUTES)

    def _run(self, kind, variant, orders):
        words = variant.split()
        program = Program({}, reads_context="reading" in words)

        async def run(sim):
            deployment = Deployment(sim, program, kind, "signed" in words, orders)
            await self.repeat(deployment)
            return {order: await program.payments(deployment.client, order) for order in orders}

        return Simulation(limit_s=2 * AFTER_RECEIPTS_S).run(run)


SCENARIOS = {}


def scenario(*senders, overlaps=False):
    def add(repeat):
        SCENARIOS[repeat.__name__] = Scenario(repeat, senders, overlaps)
        return repeat

    return add


async def fail_sender_once(deployment, error):
    deployment.program.after_sending = deployment.fault(raising(error))
    await deployment.run_to_fault()
    await deployment.finish()


@scenario(*(kind for kind in SENDERS if kind is not TURN))  # An error outside all steps fails a turn for good.
async def timeout(deployment):
    """The sender's last call times out. The broker, the client, the step or the model repeats the work."""
    await fail_sender_once(deployment, TimeoutError)


@scenario(*HANDLERS, ENTITY_REQUEST, STEP)
async def bug(deployment):
    """The sender raises an error once. Its event is delivered again, or the client reopens its turn."""
    await fail_sender_once(deployment, KeyError)


@scenario(*HANDLERS, ENTITY_REQUEST)
async def retry_middleware(deployment):
    deployment.sender_options = {"middleware": [retry()]}
    await fail_sender_once(deployment, Busy)


@scenario(*SENDERS, overlaps=True)
async def takeover(deployment):
    """The sender's process crashes, and a node with another name continues."""
    deployment.program.after_sending = deployment.fault(hang)
    await deployment.run_to_fault()
    deployment.sim.crash(deployment.sender)
    await deployment.add_sender()
    await deployment.finish()


@scenario(*SENDERS, overlaps=True)
async def late_takeover(deployment):
    """A stop interrupts the sender, and other nodes continue after the broker's duplicate window."""
    deployment.program.after_sending = deployment.fault(hang)
    await deployment.run_to_fault()
    await deployment.restart_after(AFTER_WINDOW_S)
    if deployment.kind not in HANDLERS:
        deployment.submit()
    await deployment.finish()


async def retry_letters(deployment, attempts, after_s):
    """Let all orders become dead letters, and retry them."""
    deployment.sender_options = {"max_deliver": attempts}
    deployment.program.after_sending = deployment.fault(raising(KeyError), times=attempts)
    await deployment.run_to_fault()
    await asyncio.sleep(3)
    if after_s:
        await deployment.restart_after(after_s)
    letters = await deployment.client.dead_letters.ls()
    assert len(letters) == len(ROUTES)
    for letter in letters:
        with suppress(Refused):
            await deployment.client.dead_letters.retry(letter.number)


@scenario(*HANDLERS)
async def early_letter(deployment):
    await retry_letters(deployment, attempts=2, after_s=0)
    await deployment.finish()


@scenario(*HANDLERS)
async def letter_after_window(deployment):
    await retry_letters(deployment, attempts=2, after_s=AFTER_WINDOW_S)
    await deployment.finish()


@scenario(*HANDLERS)
async def letter_with_one_attempt(deployment):
    await retry_letters(deployment, attempts=1, after_s=AFTER_WINDOW_S)
    await deployment.finish()


@scenario(*HANDLERS)
async def letter_after_receipts(deployment):
    """The receipts have expired. `retry` may refuse a letter only if its handler has sent a request or a job."""
    await retry_letters(deployment, attempts=2, after_s=AFTER_RECEIPTS_S)
    await deployment.finish(order for order in ROUTES if set(route_of(order)) <= set(EVENTS))


@scenario(ENTITY_REQUEST, *TURNS)
async def repeated_webhook(deployment):
    """The request has succeeded, and another client sends it again with the same id."""
    await deployment.start()
    deployment.submit()
    await deployment.finish()
    await deployment.restart_after(AFTER_WINDOW_S)
    deployment.submit()
    await deployment.finish()


@scenario(*SENDERS)
async def lost_response(deployment):
    """The last receiver's call takes effect, but ends with a timeout."""
    deployment.program.after_effect = deployment.fault(raising(TimeoutError))
    await deployment.run_to_fault()
    await deployment.finish()


async def interrupt_receivers(deployment):
    """Return while each receiver is in the middle of its first payment."""
    deployment.program.after_effect = deployment.fault(lambda: asyncio.sleep(2))
    await deployment.start()
    deployment.submit()
    await asyncio.sleep(1)
    assert len(deployment.faults) == len(deployment.orders)


@scenario(*SENDERS, overlaps=True)
async def lost_reply(deployment):
    """The receivers finish while the sender is disconnected."""
    await interrupt_receivers(deployment)
    deployment.sim.disconnect(deployment.sender)
    await asyncio.sleep(2)
    deployment.sim.reconnect(deployment.sender)
    await deployment.finish()


@scenario(*SENDERS, overlaps=True)
async def receiver_crash(deployment):
    await interrupt_receivers(deployment)
    deployment.sim.crash(deployment.receivers)
    await deployment.add_receivers()
    await asyncio.sleep(35)  # The broker delivers the interrupted events again after 30 s.
    await deployment.finish()
