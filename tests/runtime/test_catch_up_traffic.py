"""A reader that catches up over a slow line does not download the newest event at each of its polls."""

import pytest

from agentbus import Node
from bench.slow_lines.agents import EVENTS, READERS, Progress
from harness.nats_server import NatsServer
from harness.shaped_line import ShapedLine
from harness.waiting import poll_until

COUNT = 150


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["singleton", "entity"])
async def test_newest_event_is_rarely_read_during_a_catch_up(tmp_path, request, kind):
    server = NatsServer(tmp_path).start()
    request.addfinalizer(server.stop)
    progress = Progress()
    reads = []

    def record(subject, body, *_):
        if subject.endswith("_log") and b"last_by_subj" in body:
            reads.append(len(progress.handled))

    async with Node(server.url) as office, ShapedLine(server.port, mbit_per_s=2) as line:
        office.transport.subscribe("$JS.API.STREAM.MSG.GET.*", record)
        for number in range(COUNT):
            await office.publish(EVENTS[kind](number=number, body=bytes(20_000)), durable=True)
        async with Node(f"nats://127.0.0.1:{line.port}", agents=[READERS[kind](progress)]):
            await poll_until(lambda: len(progress.handled) == COUNT, 120)
    assert reads
    assert sum(20 < handled < COUNT - 20 for handled in reads) <= 3, reads
