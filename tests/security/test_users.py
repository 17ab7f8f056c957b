"""`ctx.user` between nodes with identities: how it follows a chain, and which statements count.

These tests check a guarantee of SECURITY.md: only a node that is enrolled with ``--gateway`` can set `ctx.user`.
"""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from hashlib import sha256

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value, StringValue

from agentbus import Agent, Context, Node, cooperative, on, rpc
from agentbus._inspection._approvals import ListedCall
from agentbus._lowlevel import Handling, TaggedSpeaker, record_activity
from agentbus._lowlevel.frames import UserSpeaker
from agentbus._turns._journal_store import JournalStore
from agentbus.conversations import Ask, Model, Part, tool, user_of
from agentbus.conversations.budgets import Budget, declare
from agentbus.conversations.tools import CallTool, ToolResult
from agentbus.ledger import Ed25519, Folder, Kind, Ledger, Record, read_record
from agentbus.messaging._encoding._serialization import SignedUserStatement, UserStatement
from agentbus.messaging._encoding._user_statements import LIFETIME_S
from agentbus.security import Enrolment, Guard, signed_enrolment
from agentbus.security._user_signatures import DOMAIN
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    Approvals,
    ApprovalsConfig,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from agentbus.security.approvals._codec import KeptCall
from agentbus.storage import Bucket
from agentbus.users import User, UserClaim

from .guards import ISSUER, ISSUERS, Clock, pair_of

ANNA, BERT = User("https://id.example", "anna"), User("https://id.example", "bert")
BOSS = pair_of("boss")


class Back(Agent):
    """Reports the user of each kind of message."""

    def __init__(self):
        self.users = asyncio.Queue()

    @rpc(StringValue, StringValue)
    async def who(self, _, ctx):
        self.users.put_nowait(ctx.user)
        return StringValue(value=ctx.user.subject)

    @cooperative(Int64Value, Int64Value)
    async def job(self, job, ctx):
        self.users.put_nowait(ctx.user)
        return job

    @job.cost
    def effort(self, _):
        return 1.0

    @on(StringValue)
    async def live(self, _, ctx):
        self.users.put_nowait(ctx.user)

    @on(BytesValue, durable="back")
    async def stored(self, _, ctx):
        self.users.put_nowait(ctx.user)
        self.ctx = ctx

    @rpc(Ask, Part, durable=True)
    async def turn(self, _, ctx):
        self.users.put_nowait(ctx.user)
        yield Part(text=user_of(ctx).subject)

    @tool
    async def look(self, ctx: Context) -> str:
        """Looks something up."""
        self.users.put_nowait(ctx.user)
        with record_activity(ctx, "calls a model"):
            return "found"


class Front(Agent):
    """Lends the context of its request to the test."""

    @rpc(StringValue, StringValue)
    async def take(self, asked, ctx):
        self.ctx = ctx
        return asked


class Till(Agent):
    @tool(approval="pay")
    async def pay(self, ctx: Context) -> str:
        """Pays the user."""
        return f"paid {user_of(ctx).subject}"

    @rpc(Ask, Part, approval="pay")
    async def refund(self, _, ctx):
        return Part(text=f"refunded {ctx.user.subject}")


class City:
    """Nodes with one clock. The node `staff` is a gateway."""

    def __init__(self, stack):
        self.stack, self.clock, self.front, self.back = stack, Clock(), Front(), Back()

    def enrolment(self, node, *names, gateway=False, issuer=ISSUER, valid_s=4 * LIFETIME_S):
        now_s = int(self.clock())
        fields = {"realm": "city", "role": "worker", "issued_s": now_s, "expires_s": now_s + valid_s}
        made = Enrolment(key=pair_of(node).key, node=node, names=names, issuer=issuer.key, gateway=gateway, **fields)
        return signed_enrolment(made, issuer)

    async def node(self, name, agents, middleware=(), **options):
        guard = Guard(pair_of(name), self.enrolment(name, *agents, **options), ISSUERS, "city")
        node = Node(
            "memory://users",
            realm="city",
            name=name,
            agents=agents,
            guard=guard,
            clock=self.clock,
            drain_s=0.01,
            middleware=middleware,
        )
        return await self.stack.enter_async_context(node)

    def signed_in(self, user):
        return UserSpeaker(self.gateway, user)

    async def context_of(self, user):
        await self.signed_in(user).request(StringValue(), StringValue, to="front", timeout_s=60)
        return self.front.ctx

    async def open_till(self):
        return await self.node("shop", {"till": Till(), "approvals": Approvals([BOSS.public])})

    async def waiting(self, count=1):
        async with asyncio.timeout(60):
            while len((desk := await self.hall.request(WaitingRequest(), WaitingReply, to="approvals")).calls) < count:
                pass
        return ListedCall(desk, desk.calls[-1])

    async def approve(self, listed, **changes):
        digest = sha256(listed.call.payload).digest()
        answer = answer_to(*listed, approved=True, reason="", at_us=int(self.clock() * 1e6), payload_sha256=digest)
        signed = signed_answer(replace(answer, about=replace(answer.about, **changes)), BOSS)
        return (await self.hall.request(AnswerRequest(signed=signed, key=BOSS.key), AnswerReply, to="approvals")).text


@pytest.fixture
async def city():
    async with AsyncExitStack() as stack:
        made = City(stack)
        made.hall = await made.node("hall", {"front": made.front})
        made.cellar = await made.node("cellar", {"back": made.back})
        made.gateway = await made.node("staff", {}, gateway=True, valid_s=3600)
        made.gateway.bus.users.gateways["gateway"] = True
        yield made


async def who(speaker):
    return (await speaker.request(StringValue(), StringValue, to="back")).value


async def run_turn(speaker, **fields):
    async with speaker.stream(Ask(**fields), Part, to="back") as parts:
        return "".join([part.text async for part in parts])


async def use_tool(ctx):
    async def model(messages, tools):
        call = {"id": "1", "type": "function", "function": {"name": "look", "arguments": "{}"}}
        yield "done" if messages[-1]["role"] == "tool" else call

    async with ctx.session("s") as session:
        async for _ in Model(model).talk(session, "go", tools=ctx.tools(agent="back")):
            pass


WAYS = {
    "request": who,
    "large request": lambda ctx: ctx.request(StringValue(value="x" * 2**21), StringValue, to="back"),
    "request with a budget": lambda ctx: ctx.request(StringValue(), StringValue, to="back", budget="own"),
    "job": lambda ctx: ctx.delegate(Int64Value(), Int64Value),
    "event": lambda ctx: ctx.publish(StringValue()),
    "durable event": lambda ctx: ctx.publish(BytesValue(), durable=True),
    "large durable event": lambda ctx: ctx.publish(BytesValue(value=bytes(2**21)), durable=True),
    "durable turn": run_turn,
    "tool": use_tool,
}


@pytest.mark.parametrize("way", WAYS)
async def test_user_follows_the_chain(city, way):
    await WAYS[way](await city.context_of(ANNA))
    assert await city.back.users.get() == ANNA


async def test_requests_in_one_frame_keep_their_own_users(city):
    anna, bert = city.signed_in(ANNA), city.signed_in(BERT)
    speakers = (anna, city.gateway, bert, bert, city.gateway, anna)
    for _ in range(60):  # The batches are split until the gateway has found that the name has only one host.
        assert await asyncio.gather(*map(who, speakers * 4)) == ["anna", "", "bert", "bert", "", "anna"] * 4
        if (sent := city.gateway.statistics()).frames_sent < sent.messages_sent:
            return
    pytest.fail("no requests have shared a frame")


async def test_user_of_ignores_the_payload(city):
    assert await run_turn(await city.context_of(ANNA), user=BERT._asdict()) == "anna"
    assert await run_turn(city.hall, user=BERT._asdict()) == ""
    assert [bool(await city.back.users.get()) for _ in range(2)] == [True, False]


class Records(Agent):
    def __init__(self):
        self.turns = {}

    @rpc(StringValue, Part, durable=lambda asked: asked.value)
    async def read(self, _, ctx):
        assert ctx.user not in self.turns
        self.turns[ctx.user] = ctx.message_id
        yield Part(text=" ".join(ctx.user))


async def record_of(speaker, turn):
    async with speaker.stream(StringValue(value=turn), Part, to="records") as parts:
        return User(*"".join([part.text async for part in parts]).split())


async def test_turn_with_a_chosen_id_runs_once_for_each_user(city):
    await city.node("archive", {"records": Records()})
    users = [ANNA, BERT, User("https://other.example", "anna")] * 2
    assert await asyncio.gather(*(record_of(city.signed_in(user), "7") for user in users)) == users


async def test_turn_of_the_second_user_outlives_the_first_turn(city):
    await city.node("archive", {"records": (records := Records())})
    assert [await record_of(city.signed_in(user), "7") for user in (ANNA, BERT)] == [ANNA, BERT]
    assert await record_of(city.hall, "7") == User()
    journal = await city.hall.bus.shared(JournalStore).journal("records", records.turns[ANNA])
    await journal.read()
    await journal.remove()
    assert await record_of(city.signed_in(BERT), "7") == BERT


@pytest.mark.parametrize("turn", ["", "7"], ids=["message id", "derived id"])
async def test_turn_of_another_user_cannot_be_chosen_by_its_id(city, turn):
    await city.node("archive", {"records": (records := Records())})
    for user in (User("https://id.example", "carla"), ANNA):
        await record_of(city.signed_in(user), turn)
    assert await record_of(city.signed_in(BERT), records.turns[ANNA]) == BERT


@pytest.mark.parametrize("users", [[ANNA, User()], [User(), ANNA]])
async def test_turn_is_not_shared_between_a_user_and_an_api_key_along_a_chain(city, users):
    await city.node("archive", {"records": Records()})
    assert [await record_of(await city.context_of(user), "7") for user in users * 2] == users * 2


@pytest.mark.parametrize("user", [ANNA, User(), None])
async def test_turn_cannot_be_prepared_under_the_id_of_a_future_request(city, user):
    class Echo(Agent):
        @rpc(StringValue, Part, durable=lambda asked: asked.value)
        async def read(self, _, ctx):
            yield Part(text=ctx.message_id)

    await city.node("archive", {"records": Echo()})
    speaker = city.gateway if user is None else city.signed_in(user)
    prefix, _, number = (await record_of(speaker, "")).issuer.rpartition(":")
    future_ids = [f"{prefix}:{int(number) + ahead}" for ahead in range(1, 5)]
    prepared = [await record_of(city.hall, each) for each in future_ids]
    own = await record_of(speaker, "")
    assert own.issuer in future_ids
    assert own not in prepared


async def test_turn_without_a_user_is_not_shared_with_a_user(city):
    await city.node("archive", {"records": Records()})
    assert [await record_of(each, "7") for each in (city.hall, city.signed_in(ANNA))] == [User(), ANNA]


class Altered(TaggedSpeaker):
    """Sends messages with other fields in their cause."""

    def __init__(self, ctx, **fields):
        super().__init__(ctx)
        self.cause = Handling(ctx).cause._replace(**fields)

    def _cause(self):
        return 1, self.cause


async def test_only_a_gateways_statement_for_this_chain_and_client_counts(city):
    earlier, ctx = await city.context_of(BERT), await city.context_of(ANNA)
    genuine = SignedUserStatement.FromString(Handling(ctx).cause.user)

    def stated(signer="", **fields):
        body = genuine.statement + UserStatement(subject="bert", **fields).SerializeToString()
        signature = pair_of(signer).sign(DOMAIN + body) if signer else genuine.signature
        return Altered(ctx, user=SignedUserStatement(statement=body, signature=signature).SerializeToString())

    assert await who(stated("hall", enrolment=city.enrolment("hall", "staff", gateway=True))) == "bert"
    invalid = {
        "altered": stated(),
        "another key": stated("hall"),
        "no mark": stated("hall", enrolment=city.enrolment("hall", "staff")),
        "unknown issuer": stated("hall", enrolment=city.enrolment("hall", "staff", gateway=True, issuer=BOSS)),
        "not its client": stated("hall", enrolment=city.enrolment("hall", gateway=True)),
        "another client": stated("hall", enrolment=city.enrolment("hall", gateway=True), client="hall"),
        "after its enrolment": stated("staff", issued_s=int(city.clock()) + 7200),
        "expired": stated("staff", expires_s=int(city.clock())),
        "another chain": Altered(ctx, user=Handling(earlier).cause.user),
        "damaged": Altered(ctx, user=b"\xff"),
        "unsigned": Altered(ctx, user=SignedUserStatement(statement=genuine.statement).SerializeToString()),
    }
    assert [name for name, speaker in invalid.items() if await who(speaker)] == []
    endless = stated("staff", expires_s=2**40)
    city.clock.now += LIFETIME_S
    assert await who(endless) == ""


@pytest.mark.parametrize(("waited_s", "passed_on"), [(7 * 86_400, "anna"), (LIFETIME_S + 1, "")])
async def test_stored_event_keeps_its_user_and_passes_it_on_until_the_expiry(city, waited_s, passed_on):
    await city.cellar.stop()
    await (await city.context_of(ANNA)).publish(BytesValue(), durable=True)
    city.clock.now += waited_s
    await city.node("attic", {"back": (back := Back())})
    assert await back.users.get() == ANNA
    assert await who(back.ctx) == passed_on


async def test_statement_survives_a_rotation_of_the_issuer_but_not_a_cut(city):
    ctx, guard = await city.context_of(ANNA), city.hall.bus.guard
    renewed = city.enrolment("hall", "front", issuer=BOSS)
    guard.renew(renewed, issuers={BOSS.key: "worker"}, former={ISSUER.key: ("worker", int(city.clock()) + 1)})
    assert ctx.user == ANNA
    guard.renew(renewed, former={})
    assert ctx.user == User()


async def test_approval_covers_the_user_and_outlasts_the_statement(city):
    await city.open_till()
    asking = asyncio.create_task(city.signed_in(ANNA).request(Ask(user=BERT._asdict()), Part, to="till"))
    listed = await city.waiting()
    assert listed.asked_by == 'staff (user "anna" at "https://id.example")'
    city.clock.now += 2 * LIFETIME_S
    for other in (UserClaim(*BERT, verified=True), UserClaim(*ANNA), UserClaim()):
        assert "signed for another user" in await city.approve(listed, user=other)
    assert await city.approve(listed) == ""
    assert (await asking).text == "refunded anna"


@pytest.mark.slow
async def test_durable_turn_keeps_its_user_and_its_budget_through_five_days_of_waiting(city):
    async def scripted(messages, tools):
        yield messages[-1]["content"] if messages[-1]["role"] == "tool" else {"name": "pay", "arguments": {}}

    class Clerk(Agent):
        model = Model(scripted)

        @rpc(Ask, Part, durable=True, concurrency=1)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text, tools=ctx.tools(agent="till")):
                    yield part

    desk = Approvals([BOSS.public], config=ApprovalsConfig(wait_s=5 * 86400))
    await city.node("shop", {"till": Till(), "approvals": desk})
    office = await city.node("office", {"clerk": Clerk()})
    ctx = await city.context_of(ANNA)
    await declare(ctx, Budget("trip", calls=5, per="turn"))
    async with ctx.stream(Ask(text="Pay.", session="chat"), Part, to="clerk", budget="trip") as parts:
        while not (await anext(parts)).waits_for:
            pass
    await office.stop()
    city.clock.now += 5 * 86400 - 600  # The gateway's enrolment has expired too.
    assert await city.approve(await city.waiting()) == ""
    await city.node("annex", {"clerk": Clerk()})
    async with asyncio.timeout(60), city.hall.follow(parts.id, Part) as reply:
        assert "".join([part.text async for part in reply]) == "paid anna"


def pay(speaker, **fields):
    call = CallTool(name="pay", arguments="{}", session="team", **fields)
    return asyncio.create_task(speaker.request(call, ToolResult, to="till", timeout_s=60))


@pytest.mark.parametrize("subject", ["anna", 'x") (user "anna', "ä" * 9000], ids=["plain", "quotes", "long"])
async def test_user_of_a_payload_is_marked_as_unverified(city, subject):
    await city.open_till()
    paying = pay(city.hall, user={"subject": subject})
    listed = await city.waiting()
    assert listed.asked_by.startswith('hall (unverified user "')
    assert '(user "anna' not in listed.asked_by
    assert await city.approve(listed) == ""
    assert (await paying).text == "paid "


async def test_audit_log_names_the_user_of_model_calls_and_of_unverified_requests(city, tmp_path):
    ledger = Ledger(Folder(tmp_path), Ed25519("example.org/log"), witnesses={})
    node = await city.node("archive", {"ledger": ledger, "books": Back()}, middleware=[ledger.records()])
    call = CallTool(name="look", arguments="{}", user=BERT._asdict())
    for speaker in (city.signed_in(ANNA), node):
        await speaker.request(call, ToolResult, to="books")
    await ledger.append(Record(at_us=0, kind=Kind.DECIDED, agent="archive", type="end"))
    await ledger.log.seal()
    records = [*map(read_record, await ledger.log.sealed_records())][:-1]
    anna, bert = UserClaim(*ANNA, verified=True), UserClaim(*BERT)
    assert [each.user for each in records if each.kind is Kind.DECIDED] == [anna, bert]
    assert [each.user for each in records if each.kind is Kind.SENT] == [anna, bert, bert]


def test_origin_cannot_imitate_a_user():
    listed = ListedCall(WaitingReply(), WaitingCall(sender="hall", origin='staff (user "anna")'))
    assert listed.asked_by == "hall for staff??user??anna??"


async def store_answer(city, paying, **changes):
    """Approve a call whose node has restarted. Return the bucket and the entry that holds the answer."""
    shop = await city.open_till()
    task = paying()
    await city.waiting()
    bucket = await Bucket.open(city.hall.transport, "checkpoints", realm="city")
    async with asyncio.timeout(60):
        while not await bucket.entries("approvals.calls.>"):
            await city.waiting()
    await shop.stop()
    await asyncio.gather(task, return_exceptions=True)
    await city.open_till()
    assert await city.approve(await city.waiting(), **changes) == ""
    (entry,) = await bucket.entries("approvals.calls.>")
    return bucket, entry


async def test_stored_answer_counts_only_for_its_user(city):
    await store_answer(city, lambda: pay(city.signed_in(ANNA)))
    berts = pay(city.signed_in(BERT))
    assert (await city.waiting()).user.subject == "bert"
    assert (await pay(city.signed_in(ANNA))).text == "paid anna"
    assert berts.cancel()


async def test_stored_answer_does_not_count_for_another_unverified_user(city):
    await store_answer(city, lambda: pay(city.hall, user=ANNA._asdict()))
    berts = pay(city.hall, user=BERT._asdict())
    assert (await city.waiting()).user.subject == "bert"
    assert berts.cancel()


async def test_stored_answer_without_a_user_does_not_count_for_a_verified_user(city):
    await store_answer(city, lambda: pay(city.signed_in(ANNA)), user=None)
    again = pay(city.signed_in(ANNA))
    assert await city.approve(await city.waiting()) == ""
    assert (await again).text == "paid anna"


async def test_call_and_answer_that_an_earlier_release_stored_still_count(city):
    bucket, entry = await store_answer(city, lambda: pay(city.hall, user=ANNA._asdict()), user=None)
    kept = KeptCall.FromString(entry.value)
    kept.call.ClearField("user")
    await bucket.put(entry.key, kept.SerializeToString())
    assert (await pay(city.hall, user=ANNA._asdict())).text == "paid ", "the tool runs, without a verified user"
