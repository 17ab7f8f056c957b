"""The levels at which a transport logs the faults of real servers."""

import pytest
from structlog.testing import capture_logs

from agentbus.errors import StorageFailed, Unauthorized
from agentbus.observability._grace_period import GracePeriod
from agentbus.testing import Cluster
from agentbus.transports.nats import _jetstream, _reconnect, _statistics
from agentbus.transports.nats._gap_filler import GapFiller
from harness.waiting import poll_until

from .test_nats_durable import STREAM, Jobs, api, consumer


@pytest.fixture
def logs(monkeypatch):
    """Capture every fault, and tolerate only the first occurrence of a condition, however fast the machine is."""
    monkeypatch.setattr(GracePeriod.__init__, "__defaults__", (1e-9,))
    monkeypatch.setattr(_statistics, "QUIET_S", 0)
    monkeypatch.setattr(_jetstream, "FIRST_TRY_S", 10.0)
    with capture_logs() as captured:
        yield captured


def levels(logs, *kinds, text=""):
    return [line["log_level"] for line in logs if line.get("kind") in kinds and text in line["text"]]


@pytest.mark.extended
async def test_lost_majority_is_info_at_first_and_then_a_warning(logs, connect):
    async with Cluster(3) as cluster:
        transport = await connect(cluster.url_of(0))
        await transport.ensure_stream(STREAM, timeout_s=60)
        await transport.consume(consumer(), Jobs(), timeout_s=60)
        cluster.kill(1)
        cluster.kill(2)
        await poll_until(lambda: "warning" in levels(logs, "cannot_store"))
        await poll_until(lambda: "warning" in levels(logs, "consumer", "heartbeats_missed"))
    assert levels(logs, "cannot_store")[0] == levels(logs, "consumer", "heartbeats_missed")[0] == "info"


@pytest.mark.slow
async def test_lost_server_is_info_at_first_and_then_a_warning(logs, nats_server, connect):
    await connect(nats_server.url)
    nats_server.kill()
    await poll_until(lambda: "warning" in levels(logs, "reconnect"))
    assert levels(logs, "link_lost", "reconnect")[:3] == ["info", "info", "warning"]


async def test_follower_that_works_between_interruptions_does_not_warn(logs, nats_server, connect):
    transport, received = await connect(nats_server.url), []
    await transport.ensure_stream(STREAM)
    follower = await transport.follow("log", ["log.>"], received.append, after=0)
    for number in (1, 2, 3):
        await transport.store("log.a", b"", message_id=str(number))
        await poll_until(lambda number=number: len(received) == number and follower._repairing is None)
        follower.resume()
    assert levels(logs, "follower", text="a new link") == ["info"] * 3


@pytest.mark.parametrize(("deleted", "new_s", "level"), [(True, 0, "warning"), (True, 600, "info"), (False, 0, "info")])
async def test_stream_without_responders_warns_only_if_it_is_gone(
    deleted, new_s, level, logs, nats_server, connect, monkeypatch
):
    monkeypatch.setattr(_jetstream, "GRACE_S", new_s)
    transport = await connect(nats_server.url)
    await transport.ensure_stream(STREAM)
    if deleted:
        await api(transport, "STREAM.DELETE.log")
    await transport._stream._make_again_for("log.a", float("inf"))
    assert levels(logs, "stream") == [level]


@pytest.mark.parametrize(("stable_s", "second"), [(600, "warning"), (0, "info")])
async def test_connection_that_breaks_again_soon_warns(stable_s, second, logs, nats_server, connect, monkeypatch):
    monkeypatch.setattr(_reconnect, "STABLE_S", stable_s)
    transport = await connect(nats_server.url)
    for _ in range(2):
        await poll_until(lambda: transport.connected)
        transport._links.link.lose("the cable was pulled")
    assert levels(logs, "link_lost")[:2] == ["info", second]


@pytest.mark.parametrize(("error", "first"), [(StorageFailed, "info"), (Unauthorized, "warning")])
async def test_gap_check_warns_if_it_keeps_failing_or_is_denied(error, first, logs, nats_server, connect):
    transport = await connect(nats_server.url)
    filler = GapFiller(transport._stream, None, "log", (), 0, None)
    filler._failed(error("no other replica answers"))
    await poll_until(lambda: filler._failed(error("again")) or "warning" in levels(logs, "follower"))
    assert levels(logs, "follower")[0] == first
