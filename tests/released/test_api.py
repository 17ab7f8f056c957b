"""The exported names, methods, parameters and defaults of each release still exist. `api.py` describes the lists."""

import json
import re
from pathlib import Path

import pytest

from . import api

WORKERS = (
    "answering.RequestWorker",
    "approving.ApprovedWorker",
    "durable.DurableWorker",
    "worker.EventWorker",
    "worker.Worker",
)
ACCEPTED = {
    "53957e3": {
        # Only a node creates contexts.
        "agentbus.Context has no parameter max_deliver",
        # The upgrade guide describes the new default.
        "agentbus.on max_deliver: default 5.0 became None",
        # None means 1 for every handler that this release could have.
        "agentbus.rpc concurrency: default 1.0 became None",
    },
    "423dd8fd": {
        # The internal hooks of the shortcut for memory://, which runs the same code as NATS.
        *(f"agentbus.{worker}.{hook} is missing" for worker in WORKERS for hook in ("beginnings", "idle", "offer_one")),
        *(
            f"agentbus.{transport}.{hook} is missing"
            for transport in ("testing.process.SimulatedTransport", "transports.memory.MemoryTransport")
            for hook in ("at_once", "hand", "hands_over", "hear")
        ),
        *(f"agentbus.transports.memory_exchange.Exchange.{hook} is missing" for hook in ("busy", "chosen")),
        *(f"agentbus.transports.memory_routes.Interest.{hook} is missing" for hook in ("kind", "near", "take")),
        "agentbus.transports.memory_routes.Route.near is missing",
        "agentbus.bus.Bus.listen has no parameter find",
        "agentbus.bus.Bus.near is missing",
        "agentbus.bus.Bus.within_process is missing",
        "agentbus.inbound.Inbound has no parameter inbox",
        "agentbus.port.Port.reply has no parameter more",
        # This default is a help text.
        "agentbus.cli.arguments.add_link realm_help: default 'the realm' became "
        "'the realm, which is the namespace that a group of agents shares'",
    },
    "ea65d06c": set(),
    "abe12dce": set(),
    "f4ffef15": set(),
    "9c994d1a": set(),
}
# The upgrade guide describes these defaults: storage calls outlast an election, clusters replicate new streams, and
# aggregates follow changing values.
NEW_DEFAULTS = re.compile(
    r".*(Transport\.(ensure_stream|store|store_all|last|after|subjects|purge|follow|consume)|Bucket\.open|Journal)"
    r" timeout_s: default 5\.0 became 30\.0"
    r"|.*EscrowClient timeout_s: default 15\.0 became 30\.0"
    r"|.*LedgerConfig append_s: default 10\.0 became 30\.0"
    r"|.* replicas: default 1\.0 became 3\.0"
    r"|.*AggregationConfig (period_s: default 0\.5 became 0\.2|epochs: default 2\.0 became 1\.5)"
    # None means 1 s, except under a robust rule, which an attacker could otherwise defeat by answering first.
    r"|.*Federation grace_s: default 1\.0 became None"
    # The default is the same constant, whose type has gained fields.
    r"|.*Port\.route(_to)? asking: default \(0\.0\) became \(0\.0, '', False\)"
)


@pytest.mark.slow
@pytest.mark.parametrize("commit", ACCEPTED)
def test_the_api_of_a_release_is_intact(commit):
    lines = [json.loads(line) for line in Path(__file__).with_name(f"api-{commit}.jsonl").read_text().splitlines()]
    assert len(lines) > 3000
    found = {f"{line[0]}.{line[1]} {change}" for line in lines for change in api.differences(*line)}
    assert {change for change in found if not NEW_DEFAULTS.fullmatch(change)} == ACCEPTED[commit]


@pytest.mark.parametrize(
    ("name", "released", "change"),
    [
        ("Thermostat", None, "is missing"),
        ("Node.fly", None, "is missing"),
        ("*errors", None, "is not exported"),
        ("every", [["period_s", "", "required"], ["speed", "=", "1.0"]], "has no parameter speed"),
        ("every", [["period_s", "", "required"], ["jitter", "", "0.0"]], "takes jitter in another position"),
        ("every", [["period_s", "", "required"], ["jitter", "=", "0.5"]], "jitter: default 0.5 became 0.0"),
        ("every", [], "requires period_s"),
    ],
)
def test_the_comparison_finds_each_kind_of_break(name, released, change):
    assert api.differences("agentbus", name, released) == [change]
