"""`agentbus vote`, with a clerk on a real broker and in a real folder."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest
from google.protobuf.any_pb2 import Any

from agentbus import Message, Node
from agentbus.cli._types._message_type_registry import load_types
from agentbus.cli.commands._vote._subcommands import _shown
from agentbus.errors import AgentBusError
from agentbus.ledger import Folder, InBucket, download, verify
from agentbus.votes import Clerk, propose
from agentbus.votes._codec import SignedProposal
from agentbus.votes._log_audit import verified_in_log
from tests.cli.commands import agentbus
from tests.votes.city import CHARTER, KEYS, LOG, NAMES, WITHOUT_WEST, Member, Undo, Use, clerk, only_open, witnesses

pytestmark = pytest.mark.slow


@pytest.mark.extended
async def test_a_person_lists_votes_and_verifies(server, realm, tmp_path):
    CHARTER.save(tmp_path / "city.toml")
    for name in ("west", "new"):
        KEYS[name].save(tmp_path / f"{name}.nk")
    link = ("--url", server.url, "--realm", realm, "--timeout", "60")

    async def vote(*words):
        return await agentbus("vote", *words, "--charter", "city.toml", cwd=tmp_path)

    agents = {**witnesses(), "clerk": clerk(), **{name: Member(name) for name in NAMES[:3]}}
    async with Node(server.url, realm=realm, agents=agents) as node:
        await propose(node, CHARTER, WITHOUT_WEST, key=KEYS["north"])
        await node.remove("south")
        waiting = asyncio.create_task(propose(node, WITHOUT_WEST, Use(version=7), key=KEYS["east"]))
        proposal_id = (await only_open(node)).id
        listed = json.loads((await vote("ls", "--json", *link)).out)
        assert (listed["id"], listed["proposer"], listed["needed"]) == (proposal_id, "east", 3)
        removed = await vote("no", proposal_id, "--key", "west.nk", *link)
        assert (removed.status, "not a member" in removed.err) == (1, True)
        assert (await vote("yes", proposal_id, "--key", "new.nk", *link)).status == 0
        (tmp_path / "decision").write_bytes(bytes(await waiting))
        store = InBucket("decisions")
        await store.open(node)
        await download(store, tmp_path / "log")
    assert (await vote("verify", "decision")).status == 1
    checked = json.loads((await vote("verify", "decision", "--log", "log", "--json")).out)
    assert (checked["number"], sorted(checked["yes"])) == (1, ["east", "new", "north"])


async def test_every_subcommand_shows_what_a_charter_changes(server, realm, tmp_path):
    CHARTER.save(tmp_path / "city.toml")
    KEYS["south"].save(tmp_path / "south.nk")
    link = ("--url", server.url, "--realm", realm, "--timeout", "60")
    rekeyed = replace(CHARTER, members={**CHARTER.members, "west": KEYS["new"].public}, needed=2)
    text = f"replaces the key of 'west' with {KEYS['new'].public}; changes the threshold from 3 to 2"

    async def vote(*words):
        return (await agentbus("vote", *words, "--charter", "city.toml", cwd=tmp_path)).out

    agents = {**witnesses(lambda name: Folder(tmp_path / name)), "clerk": Clerk(CHARTER, Folder(tmp_path / "log"), LOG)}
    agents |= {name: Member(name) for name in NAMES[:2]}
    async with Node(server.url, realm=realm, agents=agents) as node:
        waiting = asyncio.create_task(propose(node, CHARTER, rekeyed, key=KEYS["north"]))
        proposal_id = (await only_open(node)).id
        assert text in await vote("ls", *link)
        assert text in await vote("yes", proposal_id, "--key", "south.nk", *link)
        (tmp_path / "decision").write_bytes(bytes(await waiting))
    changes = json.loads(await vote("verify", "decision", "--json"))["changes"]
    assert (changes["keys"], changes["needed"]) == ({"west": [KEYS["west"].public, KEYS["new"].public]}, [3, 2])


class Payout(Message, package="votetest"):
    accounts: list[str]
    receipt: bytes
    share: float


async def test_ls_shows_the_whole_proposal(server, realm, tmp_path):
    CHARTER.save(tmp_path / "city.toml")
    payout = Payout(accounts=[*(f"school-{n}" for n in range(69)), "x" * 500 + "end"], receipt=b"\xff" * 99, share=0.5)
    words = ("vote", "ls", "--charter", "city.toml", "--url", server.url, "--realm", realm, "--timeout", "60")
    agents = {**witnesses(lambda name: Folder(tmp_path / name)), "clerk": Clerk(CHARTER, Folder(tmp_path / "log"), LOG)}
    async with Node(server.url, realm=realm, agents=agents) as node:
        waiting = asyncio.create_task(propose(node, CHARTER, payout, key=KEYS["north"], id="payout"))
        await only_open(node)
        text = (await agentbus(*words, cwd=tmp_path)).out
        listed = json.loads((await agentbus(*words, "--json", cwd=tmp_path)).out)
        waiting.cancel()
    shown = [*payout.accounts, "ff" * 99, 0.5]
    assert all(str(each) in text for each in shown)
    assert {value for _, _, value in listed["value"]["fields"]} == set(shown)
    assert (listed["chosen_id"], listed["value"]["hex"]) == ("payout", payout.SerializeToString().hex())


@pytest.mark.parametrize(
    ("kind", "payload", "expected"),
    [
        ("city.Unknown", b"\xff" * 99, "ff" * 99),
        ("city.Unknown", b"\x0b" + b"\x08\x01" * 99 + b"\x0c", "0801" * 99),
        (
            "google.protobuf.Any",
            Any(type_url="x/city.Unknown", value=b"hidden" * 99).SerializeToString(),
            "hidden" * 99,
        ),
    ],
    ids=["not protobuf", "group", "any"],
)
def test_an_unusual_payload_is_shown_whole(kind, payload, expected):
    known = load_types(["google.protobuf.any_pb2"], [], [])
    assert expected in _shown(SignedProposal(type=kind, payload=payload), known)[1]


async def test_a_clerk_in_a_folder_keeps_an_auditable_log(tmp_path):
    def city(charter):
        agents = {**witnesses(lambda name: Folder(tmp_path / name, sync=False)), "north": Member("north")}
        keeper = Clerk(charter, Folder(tmp_path / "log", sync=False), LOG)
        return Node(f"memory://{tmp_path.name}", agents={**agents, "clerk": keeper})

    for number in range(2):
        async with city(CHARTER) as node:
            decision = await propose(node, CHARTER, Undo(), key=KEYS["north"])
            assert decision.number == number
    report = verify(tmp_path / "log", [CHARTER.log, *CHARTER.witnesses.values()], quorum=3)
    assert (report.findings, report.witnessed) == ((), 2)
    assert verified_in_log(bytes(decision), CHARTER, tmp_path / "log")[0].number == 1
    with pytest.raises(AgentBusError, match="never in force"):
        await city(replace(CHARTER, needed=1)).start()
    missing, altered = (tmp_path / "log" / "attached").iterdir()
    missing.unlink()
    altered.write_bytes(b"other")
    assert [finding.index for finding in verify(tmp_path / "log").findings] == [0, 1]
    with pytest.raises(AgentBusError, match="missing"):
        verified_in_log(bytes(decision), CHARTER, tmp_path / "log")
