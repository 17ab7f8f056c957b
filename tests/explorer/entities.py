"""An entity whose keys list what they have applied, set reminders, and send events to one another."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from agentbus import AgentBusError, Message, on, rpc
from agentbus.entities import Entity, _entry_cache, _intake, _machine, _scheduler, reminder
from agentbus.errors import Busy, DeadlineExceeded, NoResponders

from .application import KEYS, Application, Ask, Call, Hooked, Lines, Post, label
from .exemptions import UNKNOWN_OUTCOME
from .promises import Promise

TRANSACTION = Promise("entities.md", "state changes, reminders and durable events take effect together, exactly once")
ROLLBACK = Promise("entities.md", "A handler that raises an exception is rolled back.")
ORDER = Promise("entities.md", "A key's handlers run one at a time, in the order of the realm's durable event log")
REMINDER_ORDER = Promise("entities.md", "Reminders are ordered with the events.")
COMMITTED = Promise("entities.md", "A reply is sent after the commit.")
SEES_EVENTS = Promise("entities.md", "A request sees every event whose `publish` had returned before the request was")
INTERRUPTED = Promise("entities.md", "is interrupted by a stop or a quarantine is rolled back, and fails with `Busy`")
SAME_KEY = Promise("entities.md", "`ctx.idempotency_key`, which is the same in every attempt")
ONCE = Promise("receipts.md", "A request with an id takes effect once, and a repetition gets the first reply")
REMINDERS_S = {1: 0.1, 2: 3.0, 4: 10.0}
"""The delay of an event's reminder, by the variant of its call."""


class Moved(Message, package="explorer"):
    id: int
    key: str


class Ring(Message, package="explorer"):
    id: int


def payee(call):
    """Return the key to which an event's handler sends `Moved`, or None."""
    return KEYS[call.id % len(KEYS)] if call.variant % 2 else None


class Accounts(Hooked, Entity):
    state = Lines

    @on(Post, key="key")
    async def post(self, event, ctx):
        call = self.app.calls[event.id]
        if key := payee(call):
            await ctx.publish(Moved(id=event.id, key=key), topic=str(event.id), durable=True)
        if after_s := REMINDERS_S.get(call.variant):
            ctx.remind(str(event.id), Ring(id=event.id), after_s=after_s)
        await self.apply(event, ctx)

    @on(Moved, key="key")
    async def moved(self, event, ctx):
        await self.apply(event, ctx)

    @reminder(Ring)
    async def ring(self, event, ctx):
        ctx.state.lines.append(label(event))
        await asyncio.sleep(self.app.calls[event.id].takes_s)

    @rpc(Ask, Lines, key="key")
    async def ask(self, request, ctx):
        if request.id:
            ctx.state.lines.append(label(request))
            await self.app.work(request, ctx)
        return ctx.state

    async def apply(self, event, ctx):
        first_key = self.app.idempotency_keys.setdefault(label(event), ctx.idempotency_key)
        self.app.expect(SAME_KEY, first_key == ctx.idempotency_key, label(event))
        ctx.state.lines.append(label(event))  # A failure must roll this back.
        await self.app.work(event, ctx)


class Entities(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        self.clock_jumps = "clock" in kinds and sim.rng.random() < 0.2
        if self.clock_jumps:  # The calls begin when the broker's clock is right again.
            self.calls = [replace(call, at_s=call.at_s + 2.0) for call in self.calls]
        self.idempotency_keys = {}
        self.replies = []  # the key, the events that were published before the request, and the reply
        self.rejected = []
        self.identified = {}  # the replies to each call that has an id, by its number

    def agent_class(self):
        return type("Accounts", (Accounts,), {})  # Each run sets its own supervision.

    async def run(self):
        rewinds = self.sim.rng.random() < 0.08 and not self.clock_jumps
        with pytest.MonkeyPatch.context() as patch:
            if self.sim.rng.random() < 0.5:  # Tiny buffers let a few events reach the code for overload.
                patch.setattr(_machine, "READ_AHEAD_BYTES", 1000)
                patch.setattr(_entry_cache, "CACHED_KEYS", 1)
                patch.setattr(_intake, "CHUNK", 2)
                patch.setattr(_scheduler, "MAX_LOADING", 1)
                patch.setattr(_scheduler, "MAX_UNCOMMITTED", 1)
            await super().run()
            if rewinds:
                await self.rewind()

    async def disturb(self):
        if self.clock_jumps:
            loop = asyncio.get_running_loop()
            loop.epoch_s += 3600
            with suppress(AgentBusError):
                await self.request(Call(timeout_s=1.0))
            loop.epoch_s -= 3600
        await super().disturb()

    async def send(self, call):
        if call.variant % 3:
            await self.publish(call)
            if call.variant < 7:
                return
        if call.variant == 0:  # The request arrives while the entity is still reading these events.
            await self.publish_burst(call.key, 12)
        earlier = [name for name in self.published if self.key_of(name) == call.key]
        if call.id % 2:
            await self.send_with_id(call)
            return
        try:
            self.replies.append((call.key, earlier, await self.request(call)))
        except Busy, NoResponders:
            self.rejected.append(f"Ask {call.id}")
        except DeadlineExceeded as error:
            had_time = call.timeout_s >= 20 and not any(c.takes_s or c.hangs_s or c.failures for c in self.calls)
            INTERRUPTED.check(not had_time or UNKNOWN_OUTCOME.applies(not self.only_stops), call, error)

    async def send_with_id(self, call):
        """Send a request three times, whatever becomes of it."""
        replies = self.identified.setdefault(call.id, [])
        for _ in range(3):
            with suppress(AgentBusError):
                ask = Ask(id=call.id, key=call.key)
                reply = await self.web.request(ask, Lines, to="agent", timeout_s=call.timeout_s, id=str(call.id))
                replies.append(list(reply.lines))
                self.replies.append((call.key, [], replies[-1]))

    async def publish(self, call):
        if call.id % 2:
            await super().publish(call)
        else:
            await self.publish_with_id(call)
            self.published.append(f"Post {call.id}")

    async def publish_with_id(self, call):
        await self.web.publish(Post(id=call.id, key=call.key), topic=str(call.id), durable=True, id=str(call.id))

    async def check_repetitions(self):
        """Repeat the messages with ids after the faults, and beyond the broker's window."""
        before = [await self.request(Call(key=key)) for key in KEYS]
        self.sim.forget_message_ids()
        for call in self.calls:
            if replies := self.identified.get(call.id):
                await self.send_with_id(call)
                ONCE.check(all(each == replies[0] for each in replies), replies)
            elif call.id % 2 == 0 and any(f"Post {call.id}" in lines for lines in before):
                await self.publish_with_id(call)
        ONCE.check([await self.request(Call(key=key)) for key in KEYS] == before, before)

    def key_of(self, name):
        call = self.call_of(name)
        return payee(call) if name.startswith("Moved") else call.key

    async def check(self):
        events = await self.events_to_handle()
        posts = [self.call_of(name) for name in events if name.startswith("Post")]
        moved = [name for name in self.events() if name.startswith("Moved")]
        TRANSACTION.check(sorted(moved) == sorted(f"Moved {call.id}" for call in posts if payee(call)), moved, events)
        for key in KEYS:
            lines = await self.request(Call(key=key))
            self.check_events(lines, [name for name in events if self.key_of(name) == key])
            INTERRUPTED.check(not set(lines) & set(self.rejected), lines, self.rejected)
            for _, earlier, reply in (each for each in self.replies if each[0] == key):
                COMMITTED.check(lines[: len(reply)] == reply, reply, lines)
                SEES_EVENTS.check_once(reply, [name for name in earlier if name in events])
        await self.check_repetitions()

    def check_events(self, lines, events):
        """Compare the state of one key with its events in the log."""
        due_s = {name: at_s for name, at_s in self.stored.values() if name in events}
        for name in events:
            call = self.call_of(name)
            if name.startswith("Post") and call.variant in REMINDERS_S:
                due_s[f"Ring {call.id}"] = due_s[name] + REMINDERS_S[call.variant]
        TRANSACTION.check_once(lines, due_s)
        ROLLBACK.check(all(line in due_s or line.startswith("Ask") for line in lines), lines, events)
        ORDER.check([line for line in lines if line in events] == events, lines, events)
        times = [due_s[line] for line in lines if line in due_s]
        REMINDER_ORDER.check(times == pytest.approx(sorted(times), abs=1e-5), lines, due_s)

    async def rewind(self):
        """The log loses its end in a power failure. New events reuse the sequence numbers, and must be applied."""
        await self.sim.sleep(2.0)
        began_s = self.sim.now()
        await self.publish_burst()
        await self.request(Call())
        self.sim.lose_writes(self.sim.now() - began_s + 1.0, stream="agentbus_default_log")
        await self.sim.restart("broker")
        await self.sim.sleep(0.01)
        await self.sim.until(lambda: self.web.transport.connected)
        events = await self.publish_burst(count=40)
        async with self.chaos():
            pass
        await self.sim.sleep(30.0)  # The nodes reconnect after the last fault.
        TRANSACTION.check_once(await self.request(Call()), events)

    async def publish_burst(self, key=KEYS[0], count=20):
        calls = [Call(len(self.calls) + number, key=key) for number in range(count)]
        self.calls += calls
        for error in await asyncio.gather(*map(self.publish, calls), return_exceptions=True):
            if error is not None:
                raise error
        return [f"Post {call.id}" for call in calls]
