"""The cut of a backup, against a model of servers with wrong clocks, atomic batches and overwritten keys."""

from random import Random
from typing import NamedTuple

import pytest

from agentbus.errors import StorageFailed
from agentbus.storage._backup._cut import ServerClock, StreamCut, advance
from agentbus.storage._backup._file import SavedMessage


class Write(NamedTuple):
    stream: int
    true_s: float
    message: SavedMessage


def history(rng, offsets_s):
    """Return a series of commits, in which each may depend on all earlier ones."""
    writes, ends, now_s = [], [0] * len(offsets_s), 0.0
    for _ in range(1500):
        stream, size = rng.randrange(len(offsets_s)), rng.randint(1, 3)
        now_s += rng.expovariate(1000) + 1e-5
        for index in range(size):
            ends[stream] += 1
            now_s += 2e-4
            headers = {"Nats-Batch-Id": "batch"} | ({"Nats-Batch-Commit": "1"} if index == size - 1 else {})
            message = SavedMessage(ends[stream], now_s + offsets_s[stream], f"key{index}", headers, b"")
            writes.append(Write(stream, now_s, message))
    return writes


def contents(messages):
    return {message.subject: message.sequence for message in messages}


@pytest.mark.parametrize("seed", range(60))
def test_complete_cut_is_the_contents_of_all_streams_at_one_moment(seed):
    rng = Random(seed)
    servers = [rng.randrange(1 + seed % 3) for _ in range(3)]
    clocks = [ServerClock(str(server)) for server in range(3)]
    wrong_s = [rng.uniform(-5, 5) for _ in clocks]
    writes = history(rng, [wrong_s[server] for server in servers])
    by_stream = [[each for each in writes if each.stream == stream] for stream in range(3)]
    included = [[], [], []]
    cuts = [StreamCut(0, clocks[server], kept.append) for server, kept in zip(servers, included, strict=True)]
    now_s = 0.05
    for _ in range(150):
        for cut, server, own in zip(cuts, servers, by_stream, strict=True):
            at_s = now_s + rng.uniform(0, 0.001)
            cut.clock.observe(at_s + wrong_s[server], now_s, at_s + rng.uniform(0, 0.001))
            cut.polled(sum(each.true_s <= at_s for each in own), at_s + wrong_s[server])
        now_s += 0.002 + rng.uniform(0, 0.004)
        for cut, own in zip(cuts, by_stream, strict=True):
            current = contents(each.message for each in own if each.true_s <= now_s)
            for _, _, message in own[cut.last_read : cut.end]:
                if current[message.subject] == message.sequence or rng.random() < 0.85:
                    cut.read(message)
            if cut.last_read < cut.end:
                cut.rest_was_removed()
        if advance(cuts):
            break
    else:
        pytest.fail("no cut was found")
    moment_s = max(own[cut.position - 1].true_s for cut, own in zip(cuts, by_stream, strict=True))
    expected = [contents(each.message for each in own if each.true_s <= moment_s) for own in by_stream]
    assert [contents(kept) for kept in included] == expected
    assert all("Nats-Batch-Commit" in kept[-1].headers for kept in included)


def test_clock_that_is_set_back_stops_the_cut():
    clock = ServerClock("a")
    clock.observe(100.0, 0.0, 0.001)
    with pytest.raises(StorageFailed, match="clock was changed"):
        clock.observe(100.5, 1.0, 1.001)
