"""Private set intersection."""

import pytest

from agentbus import Node, Refused
from agentbus.agents._agent import renew
from agentbus.data import ListOwner, overlap
from agentbus.data._codec import AskOverlap, OverlapPoints
from agentbus.data._set_intersection import split
from agentbus.errors import BudgetExceeded, ConfigurationError, SchemaMismatch
from agentbus.transports.memory import MemoryBroker, MemoryTransport

from .owners import asker


def list_owner(folder, entries=("DE 01", "de02", "DE02", "DE03", ""), new=True, most=7):
    (folder / "list.csv").write_text("name;IBAN\n" + "".join(f"x;{entry}\n" for entry in entries))
    askers = ["institute", "other"]
    return ListOwner(folder / "list.csv", column="iban", askers=askers, most=most, folder=folder / "state", new=new)


def bank(folder, **options):
    return Node("memory://data", name="bank", agents=[list_owner(folder, **options)], content=folder / "content")


async def test_the_overlap_ignores_spaces_and_case_and_is_limited_across_restarts(tmp_path):
    ours = ["de01", "DE\u00a002", "DE02", "DE04", "DE05", " "]
    with pytest.raises(ConfigurationError, match="--new"):
        list_owner(tmp_path, new=False)
    async with asker(tmp_path) as node, asker(tmp_path, "other") as other:
        async with bank(tmp_path):
            assert await overlap(node, iter(ours), to="bank") == {"de01", "DE\u00a002"}
        async with bank(tmp_path):
            with pytest.raises(BudgetExceeded, match=r"4 entries.* 3 left"):
                await overlap(node, ours, to="bank")
            with pytest.raises(BudgetExceeded):
                await node.request(AskOverlap(points=bytes(4 * 32)), OverlapPoints, to="bank")
            assert await overlap(node, ["DE03", "a", "b"], to="bank") == {"DE03"}
            assert await overlap(node, [], to="bank") == set()
            assert len(await overlap(other, ours, to="bank")) == 2


async def test_each_question_has_new_secrets_and_invalid_questions_are_refused(tmp_path):
    async with bank(tmp_path), asker(tmp_path) as node, asker(tmp_path, "stranger") as stranger:
        one, two = [split((await node.request(AskOverlap(), OverlapPoints, to="bank")).owned) for _ in range(2)]
        assert (len({*one, *two}), one) == (6, sorted(one))
        for points in (bytes(32), b"short"):
            with pytest.raises(SchemaMismatch):
                await node.request(AskOverlap(points=points), OverlapPoints, to="bank")
        for entries in ("DE01", [1], None):
            with pytest.raises(ConfigurationError):
                await overlap(node, entries, to="bank")
        with pytest.raises(Refused, match="not among the askers"):
            await overlap(stranger, ["DE01"], to="bank")
        with pytest.raises(Refused, match="not among the askers"):
            await stranger.request(AskOverlap(), OverlapPoints, to="bank")


async def test_a_short_list_is_compared_with_the_list_that_a_restarted_agent_has_kept(tmp_path):
    agent = list_owner(tmp_path)
    (tmp_path / "list.csv").write_text("iban\n1.23457E+15\n")
    renew(agent)
    async with Node("memory://data", name="bank", agents=[agent]), asker(tmp_path) as node:
        assert await overlap(node, ["DE09", "de03"], to="bank") == {"de03"}


@pytest.mark.slow
async def test_lists_may_be_larger_than_one_message(tmp_path):
    broker = MemoryBroker(max_payload=32_000)
    agent = list_owner(tmp_path, [f"DE{n}" for n in range(1100)], most=2000)
    async with (
        Node(transport=MemoryTransport(broker), name="bank", agents=[agent], content=tmp_path / "b"),
        Node(transport=MemoryTransport(broker), name="institute", content=tmp_path / "a") as node,
    ):
        common = await overlap(node, [f"DE{n}" for n in range(2099, 999, -1)], to="bank")
    assert common == {f"DE{n}" for n in range(1000, 1100)}
