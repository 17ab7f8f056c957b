"""A backup lacks the shutdown of the nodes that ran while it was taken. These nodes have not crashed."""

import pytest

from agentbus import Agent, Node
from agentbus.messaging._durable._realm_event_history import HistoryEntry
from agentbus.monitoring._dashboard._history_index import HistoryIndex
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.storage.backup.conftest import back_up, restore

from .test_dashboard import opened, problems, quick_rounds, server, view  # noqa: F401


@pytest.fixture
def empty_server(tmp_path_factory):
    running = NatsServer(tmp_path_factory.mktemp("empty")).start()
    yield running
    running.kill()


def worker(url, name):
    return Node(url, realm="shop", name=name, agents={name: Agent()})


async def until_recorded(page, *nodes):
    facts = page.dashboard.facts
    await facts.watch()
    await until(lambda: {node.epoch for node in nodes} <= {entry.epoch for entry in facts.history.running.values()})


@pytest.mark.slow
async def test_only_a_crash_after_the_restore_is_reported(tmp_path, server, empty_server):  # noqa: F811
    old, new = server.url, empty_server.url
    async with worker(old, "returns") as first, worker(old, "retired") as second, opened(tmp_path, old) as page:
        await until_recorded(page, first, second)
        await back_up(old, "shop", tmp_path / "backup")
    await restore(new, tmp_path / "backup")
    async with worker(new, "returns") as first, worker(new, "crashes") as second, opened(tmp_path, new) as page:
        await until_recorded(page, first, second)
        await second.abort()
        found = problems(await view(page, "problems", lambda v: "vanished/crashes" in problems(v)))
    assert set(found) == {"vanished/crashes"}


@pytest.mark.parametrize("end", [2, 3], ids=["readable end", "unreadable end"])
def test_restored_hub_keeps_watching_the_nodes_of_its_sites(end):
    index = HistoryIndex()
    index.expect_restores([end], "hub")
    for sequence, node, site in ((1, "till", "north"), (2, "office", "hub"), (end + 1, "new", "hub")):
        index.add(HistoryEntry(kind="started", node=node, sequence=sequence, details={"site": site}))
    assert set(index.running) == {"till", "new"}
