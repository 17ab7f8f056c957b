"""Bidders with one of the three policies, and a buyer that is patient or impatient."""

from functools import partial

from agentbus import AllFailed, competitive, cooperative, hybrid

from .application import Application, Ask, Call, Hooked
from .exemptions import THREE_DEATHS
from .promises import Promise

RESULT = Promise("jobs.md", "The first result is used")
DEADLINE = Promise("jobs.md", "with `DeadlineExceeded` if no result arrived in time")
REPLACED = Promise("jobs.md", "A failed winner is always replaced by the next best bidder.")
PATIENT_S = 300.0
"""A deadline that is so long that a job reaches it only if the buyer waits for a lost winner."""


class Jobs(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        self.done = set()
        self.lost_workers = 0
        sim.log.listeners.append(self._count_lost_workers)

    def _count_lost_workers(self, event):
        self.lost_workers += event.kind in ("crash", "disconnect") and event.source in self.hosts

    def agent_class(self):
        policy = self.sim.rng.choice((cooperative, competitive, partial(hybrid, weight=0.5)))

        class Bidder(Hooked):
            singleton = self.sim.rng.random() < 0.2

            @policy(Ask, Ask, concurrency=self.concurrency)
            async def perform(self, job, ctx):
                await self.app.work(job, ctx)
                self.app.done.add(job.id)
                return job

            @perform.cost
            def cost(self, job):
                return 1.0 + job.id % 3

        return Bidder

    async def send(self, call):
        deadline_s, patience_s = (PATIENT_S, None) if call.variant % 2 else (call.timeout_s, call.timeout_s / 2)
        began_s = self.sim.now()
        try:
            result = await self.web.delegate(Ask(id=call.id), Ask, deadline_s=deadline_s, patience_s=patience_s)
        except AllFailed as error:
            if THREE_DEATHS.applies(self.lost_workers >= 3 and "workers have died" in str(error)) and call.id:
                return
            raise
        finally:
            took_s = self.sim.now() - began_s
            self.expect(DEADLINE, took_s < deadline_s + 1, call, took_s)
            self.expect(REPLACED, took_s < PATIENT_S - 1, call)
        RESULT.check(result.id == call.id and call.id in self.done, call, result)

    async def check(self):
        await self.send(Call())
