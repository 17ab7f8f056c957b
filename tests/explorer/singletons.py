"""A singleton with checkpoints, whose state lists the events and requests that it has applied."""

from agentbus import every, on, on_stop, rpc
from agentbus.storage import CheckpointedAgent

from .application import Application, Ask, Call, Hooked, Injected, Lines, Post, label
from .exemptions import RETRY_IS_OVERTAKEN
from .promises import Promise

EXACTLY_ONCE = Promise("singletons.md", "Each durable event therefore changes the saved state exactly once.")
BETWEEN_HANDLERS = Promise("singletons.md", "is taken only between durable handlers")
SAVED = Promise("singletons.md", "survive a crash only after they are saved")
ONE_HOLDER = Promise("singletons.md", "One node, the *holder*, runs the agent, and a *standby* takes over")
OFFLINE = Promise("singletons.md", "A holder that notices a lost connection starts no further handlers or timers.")
FENCING = Promise("singletons.md", "The token increases with each new holder")
ORDER = Promise("singletons.md", "handle their events in the order of the stream, one at a time")
TICK_S = 3.0


class Singletons(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        self.saves_on_stop = sim.rng.random() < 0.5
        self.confirmed = []
        self.last_ticks = {}
        self.holders = {}

    def agent_class(self):
        app = self

        class Till(Hooked, CheckpointedAgent):
            singleton = True
            checkpoint_every_s = app.sim.rng.choice((1.0, 5.0, 30.0))

            def __init__(self, app):
                super().__init__(app)
                self.lines = []

            def snapshot(self):
                return Lines(lines=self.lines)

            def restore(self, state):
                self.lines = list(Lines.FromString(state).lines)

            @on(Post, durable="till", concurrency=app.concurrency)
            async def post(self, event, ctx):
                app.check_holder(ctx)
                self.lines.append("unfinished")  # Only a cancellation leaves this line in the state.
                try:
                    await app.work(event, ctx)
                except Injected:
                    self.lines.remove("unfinished")
                    raise
                self.lines.remove("unfinished")
                self.lines.append(label(event))
                if app.calls[event.id].variant == 1:
                    await self.save_checkpoint(ctx)

            @rpc(Ask, Lines)
            async def ask(self, request, ctx):
                app.check_holder(ctx)
                if request.id:
                    await app.work(request, ctx)
                    self.lines.append(label(request))
                    await self.save_checkpoint(ctx)
                return self.snapshot()

            @every(TICK_S)
            async def tick(self, ctx):
                app.check_holder(ctx)
                app.last_ticks[ctx.node] = app.sim.now()

            @on_stop
            async def save(self, ctx):
                if app.saves_on_stop:
                    await self.save_checkpoint(ctx)

        return Till

    def check_holder(self, ctx):
        node, holder = self.sim.running(ctx.node), (ctx.node, ctx.epoch)
        self.expect(OFFLINE, node is None or node.wire.connected, holder)
        self.expect(FENCING, self.holders.setdefault(ctx.fencing_token, holder) == holder, self.holders, holder)

    async def send(self, call):
        if call.variant % 3:
            await self.publish(call)
        else:
            await self.request(call)
            self.confirmed.append(f"Ask {call.id}")

    async def check(self):
        ticking = [node for node, at_s in self.last_ticks.items() if at_s > self.sim.now() - TICK_S - 0.1]
        ONE_HOLDER.check(len(ticking) == 1, ticking)
        events = await self.events_to_handle()
        lines = await self.request(Call())
        BETWEEN_HANDLERS.check("unfinished" not in lines, lines)
        EXACTLY_ONCE.check_once(lines, events)
        SAVED.check_once(lines, self.confirmed)
        if self.concurrency == 1:
            ordered = [name for name in events if not RETRY_IS_OVERTAKEN.applies(self.call_of(name).failures)]
            ORDER.check([line for line in lines if line in ordered] == ordered, lines, ordered)
