"""A till with checkpoints, whose state lists the events, requests and ticks that it has applied.

Each handler changes the state and publishes an entry before it may fail, so a missing rollback shows in both.
"""

from agentbus import Message, every, on, on_stop, rpc
from agentbus.storage import CheckpointedAgent

from .application import WORK_S, Application, Ask, Call, Hooked, Injected, Lines, Post, label
from .promises import Promise

EXACTLY_ONCE = Promise("singletons.md", "Its state changes and its durable events take effect together, exactly once.")
ROLLED_BACK = Promise("singletons.md", "An exception or a cancellation rolls it back.")
CONFIRMED = Promise("singletons.md", "so a crash loses no confirmed change")
COMMITTED = Promise("singletons.md", "It sees the last committed state")
ONE_HOLDER = Promise("singletons.md", "One node, the *holder*, runs the agent, and a *standby* takes over")
OFFLINE = Promise("singletons.md", "A holder that notices a lost connection starts no further handlers or timers.")
FENCING = Promise("singletons.md", "The token increases with each new holder")
ORDER = Promise("singletons.md", "Durable events run in the order of the log")
TICK_S = 3.0
BUSY_TICKS = 4


class Entry(Message, package="explorer"):
    """Its topic is the number of its line in the state."""


class Read(Message, package="explorer"):
    pass


class Book(Message, package="explorer"):
    lines: list[str]
    padding: bytes


class Singletons(Application):
    """Runs the till with a small state, or with a state so large that consecutive events share a snapshot."""

    def __init__(self, sim, kinds, padding=None):
        super().__init__(sim, kinds)
        self.padding = sim.rng.choice((0, 5000)) if padding is None else padding
        self.saves_on_stop = sim.rng.random() < 0.5
        self.burst = [
            Call(len(self.calls) + each, variant=2, failures=sim.rng.choice((0, 0, 0, 1))) for each in range(6)
        ]
        self.confirmed = []
        self.replies = []
        self.last_ticks = {}
        self.holders = {}

    def agent_class(self):
        app = self

        class Till(Hooked, CheckpointedAgent):
            singleton = app.sim.rng.random() < 0.7
            checkpoint_every_s = app.sim.rng.choice((1.0, 5.0, 30.0))

            def __init__(self, app):
                super().__init__(app)
                self.lines = []

            def snapshot(self):
                return Book(lines=self.lines, padding=bytes(app.padding))

            def restore(self, state):
                self.lines.extend(Book.FromString(state).lines)

            async def begin_line(self, ctx):
                app.check_holder(ctx)
                await ctx.publish(Entry(), topic=str(len(self.lines)), durable=True)
                self.lines.append("unfinished")

            @on(Post, durable="till")
            async def post(self, event, ctx):
                await self.begin_line(ctx)
                await app.work(event, ctx)
                self.lines[-1] = label(event)
                if app.calls[event.id].variant == 1:
                    await self.save_checkpoint(ctx)

            @rpc(Ask, Lines)
            async def ask(self, request, ctx):
                await self.begin_line(ctx)
                await app.work(request, ctx)
                self.lines[-1] = label(request)
                return Lines(lines=self.lines)

            @rpc(Read, Lines, read_only=True)
            async def read(self, request, ctx):
                return Lines(lines=self.lines)

            @every(TICK_S)
            async def tick(self, ctx):
                app.check_holder(ctx)
                app.last_ticks[ctx.node] = app.sim.now()
                if (number := sum(line.startswith("Tick") for line in self.lines)) < BUSY_TICKS:
                    await self.begin_line(ctx)
                    await app.work_of_tick(number)
                    self.lines[-1] = f"Tick {number}"

            @on_stop
            async def save(self, ctx):
                if app.saves_on_stop:
                    await self.save_checkpoint(ctx)

        return Till

    async def work_of_tick(self, number):
        self.attempts[f"Tick {number}"] += 1
        await self.sim.sleep(0.1 * number)
        if number % 2 and self.attempts[f"Tick {number}"] == 1:
            raise Injected("Injected")

    def check_holder(self, ctx):
        node, holder = self.sim.running(ctx.node), (ctx.node, ctx.epoch)
        self.expect(OFFLINE, node is None or node.wire.connected, holder)
        self.expect(FENCING, self.holders.setdefault(ctx.fencing_token, holder) == holder, self.holders, holder)

    async def read(self):
        return list((await self.web.request(Read(), Lines, to="agent")).lines)

    async def disturb(self):
        """Add a burst of events, which share a snapshot if the state is large."""
        await self.sim.sleep(self.sim.rng.uniform(0, WORK_S))
        self.calls += self.burst
        for call in self.burst:
            self.background.spawn(self._make(call), str(call))
        await self.sim.sleep(WORK_S / 2)

    async def send(self, call):
        if call.variant % 3:
            await self.publish(call)
        elif call.variant == 9:
            self.replies.append(await self.read())
        else:
            self.replies.append(await self.request(call))
            self.confirmed.append(f"Ask {call.id}")

    async def check(self):
        ticking = [node for node, at_s in self.last_ticks.items() if at_s > self.sim.now() - TICK_S - 0.5]
        ONE_HOLDER.check(len(ticking) == 1, ticking)
        events = await self.events_to_handle()
        lines = await self.read()
        ROLLED_BACK.check("unfinished" not in lines, lines)
        EXACTLY_ONCE.check_once(lines, [*events, *(f"Tick {number}" for number in range(BUSY_TICKS))])
        ORDER.check([line for line in lines if line.startswith("Post")] == events, lines, events)
        CONFIRMED.check_once(lines, self.confirmed)
        for reply in self.replies:
            COMMITTED.check(lines[: len(reply)] == reply, reply, lines)
        entries = [name for name, _ in self.stored.values() if name.startswith("Entry")]
        EXACTLY_ONCE.check(entries == [f"Entry {number}" for number in range(len(lines))], entries, lines)

    def events(self):
        return [name for name in super().events() if name.startswith("Post")]
