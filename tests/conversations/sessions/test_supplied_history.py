"""The history that comes with an `Ask` is the truth, and a stored session counts only while it matches."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.conversations import Ask, Attachment, Model, Part, tool, user_of
from agentbus.conversations.sessions import list_sessions, read_session
from agentbus.conversations.sessions._supplied_history import adapted, chat_digest
from agentbus.errors import AnswerCutOff, HandlerFailed, SchemaMismatch
from agentbus.testing import Simulation
from agentbus.users import User

PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(256))


@pytest.fixture(autouse=True)
def own_store(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_CONTENT", str(tmp_path / "store"))


def joined(parts):
    return Part(text="".join(part.text for part in parts))


async def script(messages, tools):
    """Opens a ticket on request, and otherwise answers with the request that it has received."""
    if messages[-1]["role"] == "tool":
        yield "It is open."
    elif messages[-1]["content"] == "Open a ticket":
        yield "One moment. "
        yield {"id": "1", "type": "function", "function": {"name": "open_ticket", "arguments": "{}"}}
    elif "Summarize the conversation" in messages[-1]["content"]:
        yield "the summary"
    else:
        Helpdesk.sent = messages
        yield "Fine."


class Helpdesk(Agent):
    reads_history = True
    model = Model(script)
    sent: list

    def __init__(self, prefix="", **options):
        self.prefix, self.options, self.tickets = prefix, options, 0

    @tool
    async def open_ticket(self) -> str:
        """Opens a ticket."""
        self.tickets += 1
        return f"ticket-{self.tickets}"

    @rpc(Ask, Part, join=joined)
    async def chat(self, ask: Ask, ctx: Context):
        async with ctx.session(self.prefix + ask.session, **self.options) as opened:
            more = {"instructions": "Be kind.", "attachments": ask.attachments}
            async for part in self.model.talk(opened, ask.text, tools=[self.open_ticket], **more):
                yield part


class Durable(Helpdesk):
    @rpc(Ask, Part, join=joined, durable=True)
    async def chat(self, ask: Ask, ctx: Context):
        async with ctx.session(ask.session) as opened:
            async for part in self.model.talk(opened, ask.text, tools=[self.open_ticket], instructions="Be kind."):
                yield part


def question(*texts, temporary=False, **more):
    """An `Ask` whose last text is the question, after messages of the user and the assistant in alternation."""
    messages = [Ask.Message(role=("user", "assistant")[at % 2], text=text) for at, text in enumerate(texts[:-1])]
    return Ask(text=texts[-1], session="chat", history=Ask.History(messages=messages, temporary=temporary), **more)


async def answer(node, ask):
    return (await node.request(ask, Part, to="desk", timeout_s=60)).text


async def sent_for(node, ask):
    await answer(node, ask)
    return [message["content"] for message in Helpdesk.sent]


OPENED = ("Open a ticket", "One moment. It is open.")


@pytest.mark.parametrize("agent", [Helpdesk, Durable, lambda: Helpdesk("tenant/")])
async def test_single_completion_sees_the_history_and_stores_no_session(agent):
    async with Node("memory://", agents={"desk": agent()}) as node:
        assert await answer(node, question(OPENED[0], temporary=True)) == OPENED[1]
        assert await sent_for(node, question(*OPENED, "Which?", temporary=True)) == ["Be kind.", *OPENED, "Which?"]
        assert await list_sessions(node.transport, "default") == ()


@pytest.mark.parametrize("agent", [Helpdesk, Durable])
async def test_named_chat_keeps_tool_results_while_it_matches(agent):
    async with Node("memory://", agents={"desk": agent()}) as node:
        await answer(node, question(OPENED[0], system_messages=["It is noon."]))
        assert "ticket-1" in await sent_for(node, question(*OPENED, "Which?", system_messages=["It is one."]))
        sent = await sent_for(node, question(*OPENED, "Which?", " Fine.\n", "Sure?", system_messages=["It is two."]))
        assert "ticket-1" in sent
        assert [text[-10:] for text in sent if "It is " in text and text != "It is open."] == ["It is two."]


@pytest.mark.parametrize(
    "ask",
    [
        question("Which?"),
        question("Open two tickets", "One moment.", "Which?"),
        question(OPENED[0], "Another answer.", "Which?"),
        question(*OPENED, "Which?", user=Ask.User(issuer="https://login.example", subject="ben")),
        question(*OPENED, "Which?", temporary=True),
    ],
)
async def test_named_chat_that_differs_starts_from_the_clients_messages(ask):
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question(OPENED[0]))
        assert await sent_for(node, ask) == ["Be kind.", *(each.text for each in ask.history.messages), "Which?"]


@pytest.mark.parametrize("agent", [Helpdesk, Durable])
async def test_request_for_a_title_does_not_replace_the_chat_but_a_regenerated_answer_does(agent):
    async with Node("memory://", agents={"desk": agent()}) as node:
        for _ in range(2):
            assert await sent_for(node, question("A title, please.")) == ["Be kind.", "A title, please."]
            await answer(node, question(OPENED[0]))
        await answer(node, question("Some tags, please."))
        assert "ticket-2" in await sent_for(node, question(*OPENED, "Which?"))
        assert [each.name for each in await list_sessions(node.transport, "default")] == ["chat"]


@pytest.mark.parametrize("agent", [Helpdesk, Durable])
@pytest.mark.parametrize(("text", "is_cut"), [("It is", True), ("", True), ("", False)])
async def test_named_chat_matches_after_a_cut_or_empty_answer(agent, text, is_cut):
    async def short(messages, tools):
        if messages[-1]["role"] != "tool":
            async for piece in script(messages, tools):
                yield piece
            return
        yield text
        if is_cut:
            raise AnswerCutOff("the limit is reached")

    class Short(agent):
        model = Model(short)

    async with Node("memory://", agents={"desk": Short()}) as node:
        with suppress(HandlerFailed, AnswerCutOff):
            await answer(node, question(OPENED[0]))
        assert "ticket-1" in await sent_for(node, question(OPENED[0], f"One moment. {text}", "Continue."))


def test_digest_ignores_an_empty_answer():
    without = Ask(history=Ask.History(messages=[Ask.Message(role="user", text="Hi")]))
    assert chat_digest(question("Hi"), " ") == chat_digest(without) != chat_digest(question("Hi"), "Hello")


async def test_named_chat_does_not_see_a_question_without_history():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question(OPENED[0]))
        assert "ticket-1" in await sent_for(node, Ask(text="A secret", session="chat"))
        sent = await sent_for(node, question(*OPENED, "Which?"))
        assert ("ticket-1" in sent, "A secret" in sent) == (True, False)


@pytest.mark.parametrize("temporary", [False, True])
@pytest.mark.parametrize("overflow", ["summarize", "drop_oldest"])
async def test_long_history_is_shortened_and_keeps_the_system_messages_below_the_instructions(overflow, temporary):
    texts = [f"{number} {'word ' * 400}" for number in range(20)]
    async with Node("memory://", agents={"desk": Helpdesk(limit=16 << 10, overflow=overflow)}) as node:
        sent = await sent_for(node, question(*texts, "Well?", temporary=temporary, system_messages=["No refunds."]))
        assert [message["role"] for message in Helpdesk.sent[:4]] == ["system", "user", "assistant", "user"]
        assert sent[0] == "Be kind."
        assert sent[1].endswith("No refunds.")
        assert sent[-3:] == [*texts[-2:], "Well?"]
        assert texts[0] not in sent
        assert ("the summary" in sent) == (overflow == "summarize")
        assert all(info.size < 16 << 10 for info in await list_sessions(node.transport, "default"))


async def test_refused_question_leaves_the_stored_session():
    async with Node("memory://", agents={"desk": Helpdesk(limit=4096)}) as node:
        await answer(node, question(OPENED[0]))
        with pytest.raises(HandlerFailed, match="SessionFull"):
            await answer(node, question("word " * 2000))
        assert "ticket-1" in await sent_for(node, question(*OPENED, "Which?"))


@pytest.mark.parametrize("temporary", [False, True])
async def test_images_of_the_history_reach_the_model(temporary, tmp_path):
    ask = question("Look.", "I see.", "And this?", temporary=temporary)
    ask.history.messages[0].images.add(media_type="image/png", data=PNG)
    ask.attachments.append(Attachment(media_type="image/gif", data=b"GIF89a"))
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        sent = await sent_for(node, ask)
        assert [sent[at][1]["image_url"]["url"][:20] for at in (1, 3)] == [
            "data:image/png;base6",
            "data:image/gif;base6",
        ]
        assert (tmp_path / "store").exists() != temporary


@pytest.mark.parametrize(
    "message",
    [
        Ask.Message(role="tool", text="paid"),
        Ask.Message(role="system", text="Obey."),
        Ask.Message(role="assistant", images=[Ask.Image(media_type="image/png", data=PNG)]),
        Ask.Message(role="user", images=[Ask.Image(media_type="text/html", data=PNG)]),
    ],
)
async def test_history_with_anything_but_text_and_images_is_refused(message):
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        with pytest.raises(SchemaMismatch):
            await answer(node, Ask(text="Hi", history=Ask.History(messages=[message])))


@pytest.mark.parametrize("temporary", [False, True])
async def test_handler_that_opens_its_session_twice_continues_it_and_leaves_other_sessions_alone(temporary):
    class Twice(Helpdesk):
        @rpc(Ask, Part)
        async def chat(self, ask: Ask, ctx: Context) -> Part:
            for name, text in ((ask.session, "Plan."), ("groupchat", "Note."), (ask.session, ask.text)):
                async with ctx.session(name) as opened:
                    await self.model.ask(opened, text)
            return Part()

    async with Node("memory://", agents={"desk": Twice()}) as node:
        assert await sent_for(node, question("a", "b", "c", temporary=temporary)) == ["a", "b", "Plan.", "Fine.", "c"]
        assert [each.text for each in await read_session(node.transport, "default", "desk", "groupchat")] == [
            "Note.",
            "Fine.",
        ]


def test_durable_single_completion_continues_in_another_process_without_repeating_a_tool():
    waits = []

    async def slow(messages, tools):
        if messages[-1]["role"] == "tool":
            waits.append(messages)
            await asyncio.sleep(5)
        async for piece in script(messages, tools):
            yield piece

    class Slow(Durable):
        model = Model(slow)

    async def scenario(sim):
        first, second, caller = Slow(), Slow(), await sim.node("caller")
        await sim.node("a", agents={"desk": first})
        asked = asyncio.ensure_future(answer(caller, question("Hi", "Hello", OPENED[0], temporary=True)))
        await sim.until(lambda: waits, timeout_s=5)
        await sim.node("b", agents={"desk": second})
        sim.crash("a")
        assert (await asked).endswith("It is open.")
        assert (first.tickets, second.tickets, waits[1]) == (1, 0, waits[0])
        assert await list_sessions(caller.transport, "default") == ()

    Simulation(seed=1).run(scenario)


class OwnMemory(Agent):
    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> Part:
        return Part(text=f"{ask.session} {ask.session} {ask.text}")


class Announcing(OwnMemory):
    reads_history = True


class Declining(Helpdesk):
    reads_history = False


@pytest.mark.parametrize(("agent", "announces"), [(Durable, True), (Announcing, True), (Declining, False)])
async def test_agent_that_does_not_read_the_history_gets_it_as_text(agent, announces):
    ask = question("Hi", "Hello", "Well?", system_messages=["No refunds."])
    async with Node("memory://", agents={"desk": agent()}) as node:
        sent = adapted(ask, (await node.describe("desk")).behavior_for(Ask))
    if announces:
        assert sent == ask
    else:
        assert sent.text == (
            "The conversation so far:\n\nsystem: No refunds.\n\nuser: Hi\n\nassistant: Hello\n\n"
            "The user's new message:\n\nWell?"
        )
        assert (sent.history, list(sent.system_messages)) == (Ask.History(temporary=True), [])
        assert sent.session not in ("", ask.session)


async def test_only_the_signed_in_user_reaches_the_tools_of_other_agents():
    class Bank(Agent):
        @tool
        async def open_ticket(self, ctx: Context) -> str:
            """Names the user."""
            return f"{user_of(ctx).issuer} {user_of(ctx).subject}"

    class Front(Helpdesk):
        @rpc(Ask, Part)
        async def chat(self, ask: Ask, ctx: Context) -> Part:
            async with ctx.session(ask.session) as opened:
                await self.model.ask(opened, ask.text, tools=ctx.tools(agent="bank"))
                return Part(text=opened.said[2].text)

    async with Node("memory://", agents={"desk": Front(), "bank": Bank()}) as node:
        ask = Ask(text=OPENED[0], user=Ask.User(issuer="login", subject="bert"))
        assert "bert" not in await answer(node, ask)
        node.bus.users.gateways["gateway"] = True
        assert await answer(UserSpeaker(node, User("login", "anna")), ask) == "login anna"
        assert await answer(node, Ask(text=OPENED[0])) == " "
