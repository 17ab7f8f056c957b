"""Images reach the model, and live and end with their session."""

import asyncio
from base64 import b64encode
from dataclasses import replace

import pytest

from agentbus import Agent, Node, rpc
from agentbus.content._add import Addition
from agentbus.content.store import Tree
from agentbus.conversations import Ask, Attachment, Model, Part, delete_session
from agentbus.conversations.sessions import _image_attachments, list_sessions, read_session
from agentbus.conversations.sessions._image_attachments import LARGEST, MISSING
from agentbus.errors import ContentNotFound, ModelRefused, NotRecorded, PayloadTooLarge, SchemaMismatch, Unauthorized
from harness.realm_servers import World
from harness.waiting import until

from ..world import Desk, chatting, in_order, refusal

PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(256)) * 40
IMAGE = Attachment(media_type="image/png", data=PNG)
QUESTION = [
    {"type": "text", "text": "What is this?"},
    {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{b64encode(PNG).decode()}"}},
]


@pytest.fixture(autouse=True)
def own_store(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_CONTENT", str(tmp_path / "store"))


def held(ctx):
    return [tree for tree in ctx.content._station.store().trees() if tree.name == "attachment"]


@pytest.mark.parametrize("shared", [False, True])
async def test_image_reaches_the_model_in_later_turns_and_is_not_in_the_history(shared):
    async with chatting(in_order(), shared=shared) as chat:
        await chat.ask("What is this?", attachments=[IMAGE])
        await chat.ask("Sure?")
        assert [request["messages"][0]["content"] for request in chat.server.requests] == [QUESTION] * 2
        (info,) = await list_sessions(chat.ctx.transport, chat.ctx.realm)
        assert info.size < 300
        (tree,) = held(chat.ctx)
        assert 30 < (tree.expires_us - tree.added_us) / 86400e6 <= 33


@pytest.mark.parametrize("folder", [None, "elsewhere"])
async def test_image_is_removed_with_its_session_only(folder, tmp_path):
    async with chatting(in_order(), content=folder and tmp_path / folder) as chat:
        original = await chat.ctx.content.put(PNG)
        for name in ("anna", "ben"):
            await chat.ask("What is this?", name, attachments=[Attachment(media_type="image/png", cid=original)])
        await delete_session(chat.ctx.transport, chat.ctx.realm, "desk", "anna")
        await until(lambda: len(held(chat.ctx)) == 1)
        await chat.ask("Sure?", "ben")
        assert chat.sent[0] == QUESTION
        async with chat.ctx.content.open(original) as file:
            assert await file.read() == PNG


async def test_image_is_removed_by_a_node_that_was_not_running(tmp_path):
    async with Node("memory://later") as operator:
        for first in (True, False):
            async with (
                Node("memory://later", agents=[desk := Desk()], content=tmp_path / "own"),
                desk.ctx.session("anna" if first else "ben") as session,
            ):
                if first:
                    await Model(in_order()).ask(session, "What is this?", attachments=[IMAGE])
                await until(lambda: len(held(desk.ctx)) == first)  # noqa: B023
            await delete_session(operator.transport, operator.subjects.realm, "desk", "anna")


async def test_image_is_removed_when_its_question_is_refused_or_dropped():
    async with chatting(in_order(refusal("no images")), session={"limit": 600, "overflow": "drop_oldest"}) as chat:
        with pytest.raises(ModelRefused):
            await chat.ask("What is this?", attachments=[IMAGE])
        assert held(chat.ctx) == []
        await chat.ask("What is this?", attachments=[IMAGE])
        assert len(held(chat.ctx)) == 1
        await chat.ask("word " * 100)
        assert held(chat.ctx) == []


@pytest.mark.parametrize("remedy", ["attach", "delete"])
async def test_image_that_is_gone_fails_each_turn_until_a_remedy_of_the_error_is_used(remedy, monkeypatch):
    async with chatting(in_order()) as chat:
        await chat.ask("What is this?", attachments=[IMAGE])
        await chat.ctx.content.remove((await chat.stored())[0].images[0].cid)
        with monkeypatch.context() as patch:
            patch.setattr(_image_attachments, "FETCH_S", 0.01)
            for _ in range(2):
                with pytest.raises(ContentNotFound, match=f"cannot be fetched.*the same file of {len(PNG):,} bytes"):
                    await chat.ask("Sure?")
        assert await chat.texts() == ["What is this?", "fine"]
        if remedy == "attach":
            await chat.ask("Here it is again", attachments=[IMAGE])
        else:
            await delete_session(chat.ctx.transport, chat.ctx.realm, "desk", "anna")
        await chat.ask("Sure?")
        assert chat.sent[0] == (QUESTION if remedy == "attach" else "Sure?")


async def test_earlier_images_are_left_out_for_a_server_that_takes_one():
    def script(messages, tools):
        return refusal("At most 1 image may be provided") if str(messages).count("base64") > 1 else "fine"

    async with chatting(script) as chat:
        for _ in range(2):
            await chat.ask("What is this?", attachments=[IMAGE])
        assert chat.sent == [f"What is this?\n{MISSING}", "fine", QUESTION]


@pytest.mark.parametrize(
    ("fields", "error", "message"),
    [
        ({"media_type": "application/pdf", "data": b"%PDF"}, SchemaMismatch, "'application/pdf'.*only image/png"),
        ({"media_type": "image/png"}, SchemaMismatch, "either data= or cid="),
        ({"media_type": "image/png", "data": LARGEST + 1}, PayloadTooLarge, "exceeds 20 MiB"),
    ],
)
async def test_wrong_attachment_is_refused_before_anything_is_stored(fields, error, message):
    async with chatting() as chat:
        with pytest.raises(error, match=message):
            await chat.ask("What?", attachments=[IMAGE, Attachment(**{**fields, "data": bytes(fields.get("data", 0))})])
        assert (await chat.stored(), held(chat.ctx), len(chat.server.requests)) == ((), [], 0)


async def test_recording_knows_an_image_by_its_hash(tmp_path):
    file = tmp_path / "said.jsonl"
    async with chatting(in_order("a boat"), record=file) as chat:
        await chat.ask("What is this?", attachments=[IMAGE])
        replay = replace(chat, model=Model(replay=file))
        assert await replay.ask("What is this?", "ben", attachments=[IMAGE]) == "a boat"
        with pytest.raises(NotRecorded):
            await replay.ask("What is this?", "cleo", attachments=[Attachment(media_type="image/png", data=b"other")])
    assert file.stat().st_size < 1000


class Viewer(Agent):
    model = Model(lambda messages, tools: str(messages[0]["content"] == QUESTION))

    async def look(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            return Part(text=await self.model.ask(session, ask.text, attachments=ask.attachments))

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        yield await self.look(ask, ctx)


class LastingViewer(Viewer):
    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        yield await self.look(ask, ctx)


@pytest.mark.parametrize("by_cid", [False, True])
async def test_process_that_continues_a_turn_has_the_image_of_its_question(by_cid, tmp_path):
    asked, desk = asyncio.Event(), Desk()

    async def hang(messages, tools):
        asked.set()
        await asyncio.Event().wait()

    class Hanging(LastingViewer):
        model = Model(hang)

    async def ask(image):
        async with desk.ctx.stream(Ask(text="What is this?", attachments=[image]), Part, to="viewer") as parts:
            return [part.text async for part in parts]

    async with Node("memory://takeover", agents=[desk]):
        image = Attachment(media_type="image/png", cid=await desk.ctx.content.put(PNG)) if by_cid else IMAGE
        async with Node("memory://takeover", agents={"viewer": Hanging()}, content=tmp_path / "first", drain_s=0.01):
            answer = asyncio.create_task(ask(image))
            await asked.wait()
        async with Node("memory://takeover", agents={"viewer": LastingViewer()}, content=tmp_path / "second"):
            assert await answer == ["True"]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("viewer", [Viewer, LastingViewer])
async def test_only_readers_may_attach_content_and_only_the_agent_reads_its_copy(viewer, tmp_path):
    world = World(tmp_path)
    world.start()

    def node(name, agent, store):
        return Node(identity=world.identity(store, names=(name,)), agents={name: agent}, content=tmp_path / store)

    async def show(desk, session, *cids):
        attachments = [Attachment(media_type="image/png", cid=cid) for cid in cids]
        ask = Ask(text="What is this?", session=session, attachments=attachments)
        async with desk.ctx.stream(ask, Part, to="viewer") as parts:
            return (await anext(parts)).text

    anna, ben = Desk(), Desk()
    try:
        async with (
            world.enroller(),
            node("anna", anna, "a"),
            node("ben", ben, "b"),
            node("viewer", viewer(), "v") as own,
        ):
            private = await anna.ctx.content.put(PNG, readers=["anna", "viewer"])
            with pytest.raises(Unauthorized, match="'ben' may not read"):
                await show(ben, "ben", private)
            assert await show(anna, "anna", private) == "True"
            copy = (await read_session(own.transport, own.subjects.realm, "viewer", "anna"))[0].images[0].cid
            refusals = await asyncio.gather(show(ben, "ben", copy), ben.ctx.content.fetch(copy), return_exceptions=True)
            assert list(map(type, refusals)) == [Unauthorized, ContentNotFound]
            async with node("viewer", second := Desk(), "w"), second.ctx.session("anna") as session:
                assert await Viewer.model.ask(session, "Sure?") == "True"
    finally:
        world.stop()


async def test_file_that_links_to_private_blocks_is_refused(tmp_path):
    world, ben = World(tmp_path), Desk()
    world.start()
    agents = {"ben": ben, "viewer": Viewer()}
    try:
        async with world.enroller(), Node(identity=world.identity("both", names=tuple(agents)), agents=agents) as node:
            store, realm = ben.ctx.content._station.store(), node.subjects.realm
            with Addition(store, Tree(realm=realm, readers=("anna",))) as private:
                builder = private.builder()
                builder.add(PNG * 200)
                root = private.finish(builder.finish())
            with Addition(store, Tree(realm=realm)) as public:  # has the links, but none of the data
                public.write(root, store.get(root))
                store.commit()
                ask = Ask(text="What is this?", attachments=[Attachment(media_type="image/png", cid=str(root))])
                with pytest.raises(Unauthorized, match="'ben' may not read"):
                    async with ben.ctx.stream(ask, Part, to="viewer") as parts:
                        await anext(parts)
    finally:
        world.stop()
