"""A workflow with a job, a step that meets an outage, a sleep and a signal."""

from agentbus import Agent, Message, cooperative, rpc


class Document(Message, package="documents"):
    text: str = ""


class Classify(Message, package="documents"):
    text: str = ""


class Label(Message, package="documents"):
    name: str = ""


class Decision(Message, package="documents"):
    label: str = ""


class Comment(Message, package="documents"):
    text: str = ""


class Classifier(Agent):
    @cooperative(Classify, Label)
    async def classify(self, job, ctx):
        return Label(name="secret label")

    @classify.cost
    def cost(self, _):
        return 1.0


class Documents(Agent):
    """`outages` attempts of the step "enrich" fail. While `is_broken`, the step "file" fails."""

    def __init__(self, outages=0, sleep_s=0):
        self.outages = outages
        self.sleep_s = sleep_s
        self.is_broken = False

    @rpc(Document, Decision, durable=True, signals=(Decision, Comment))
    async def process(self, document, ctx):
        await ctx.step("classify", ctx.delegate, Classify(text=document.text[:10]), Label)
        await ctx.step("enrich", self.enrich, ctx)
        if self.sleep_s:
            await ctx.sleep(self.sleep_s)
        decision = await ctx.receive(Decision, timeout_s=86400)
        await ctx.step("file", self.file)
        return decision

    @rpc(Classify, Label, durable=True)
    async def label(self, job, ctx):
        return await ctx.delegate(job, Label)

    @rpc(Comment, Comment, durable=True)
    async def spell(self, comment, ctx):
        for letter in comment.text:
            yield Comment(text=letter)

    @rpc(Label, Label)
    async def echo(self, label, ctx):
        return label

    def enrich(self, ctx):
        assert ctx.idempotency_key
        if self.outages:
            self.outages -= 1
            raise ConnectionError("secret host")
        return {"vendor": "secret vendor"}

    def file(self):
        if self.is_broken:
            raise KeyError("secret folder")
