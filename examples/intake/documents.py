"""The workflow of a document, and the nightly report."""

from __future__ import annotations

from agentbus import Agent, Context, FailedWork, cron, on_final_failure, rpc
from agentbus.middleware import limit

from .messages import Classify, Decision, Document, Label, Upload
from .store import Store
from .vendors import CALLS_PER_S, Vendors

SURE_SCORE = 0.3
DECIDE_WITHIN_S = 3 * 86400


class Documents(Agent):
    """Any number of copies share the work, the limit and the schedule."""

    api = limit(CALLS_PER_S)

    def __init__(self, vendors: Vendors, store: Store) -> None:
        self.vendors = vendors
        self.store = store

    @rpc(Upload, Document, durable=True, signals=(Decision,), priority="urgency", tenant="customer")
    async def process(self, upload: Upload, ctx: Context) -> Document:
        label, classifier = await ctx.step("classify", self.classify, upload.text, ctx)
        vendor = await ctx.step("look up", self.look_up, upload.text, ctx, limit=self.api)
        document = Document(id=upload.id, status="review", label=label.name, classifier=classifier, vendor=vendor)
        if label.score < SURE_SCORE:
            await ctx.step("ask", ctx.work, self.store.save, document)
            document.label = (await ctx.receive(Decision, timeout_s=DECIDE_WITHIN_S)).label
        document.status = "done"
        await ctx.step("finish", ctx.work, self.store.save, document)
        return document

    async def classify(self, text: str, ctx: Context) -> tuple[Label, str]:
        deal = await ctx.negotiate(Classify(text=text), Label)
        return deal.result, deal.winners[0].agent

    async def look_up(self, text: str, ctx: Context) -> str:
        return await self.vendors.look_up(text, key=ctx.idempotency_key)

    @on_final_failure(process)
    async def give_up(self, failed: FailedWork[Upload], ctx: Context) -> None:
        await ctx.work(self.store.save, Document(id=failed.message.id, status="failed"))

    @cron("30 2 * * *", timezone="Europe/Berlin")
    async def report(self, ctx: Context) -> None:
        await ctx.work(self.store.save_report, ctx.due_s)
