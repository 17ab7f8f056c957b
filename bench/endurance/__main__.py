"""Run a steady load on three machines, and report how much each process grows in the second half of the run.

The nodes have self-healing and identities that renew every minute, and the log is so small that it must be trimmed.
The replicas are compared throughout the run, and no command, server or node may report damage.
A run needs Linux, root, iproute2 and nftables. It uses only network namespaces that it creates and removes itself.
The exit status is 1 if a target is missed, and 2 if the run could not be completed.

The log holds 1 MiB. Each second, a client sends ten requests and one order. An order passes through a worker that
stores an expiring key, an entity with a reminder, and a singleton. Some bounded caches are still filling in the second
hour, such as an entity's recent keys and a node's history of sent messages.
"""

from __future__ import annotations

import argparse
import json
import re
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from ..machines.__main__ import show
from ..machines.figures import Figure
from ..machines.hosts import HOSTS, Machines
from ..machines.manual import OPERATOR
from ..machines.market import Market
from ..partitions.network import STOP_SIGNALS, Network, RunFailed, require_tools
from . import agents, processes, report
from .false_alarms import COMPARE, false_alarms
from .small_log import LOG, LOG_BYTES

VALID_S = 90
"""A node renews its identity after two thirds of this time."""
SAMPLE_S = 10.0
ATTEMPTS = 5
NODES = (*HOSTS, OPERATOR)
_RUN = 'AGENTBUS_JOIN="$TOKEN" agentbus run'


def set_up(market: Market) -> None:
    machines, module = market.machines, agents.__name__
    hosts = " ".join(f"--host {host}" for host in HOSTS)
    machines.run(OPERATOR, f"agentbus realm init prod {hosts} --bucket {agents.BUCKET} --entity orders")
    for host in HOSTS:
        market.copy_file(host)
        market.start_server(host)
    _insist(market, "python -m bench.endurance.small_log")
    output = _insist(market, "agentbus realm join-token prod --agent '*'")
    machines.variables["TOKEN"] = re.findall(r"\S{500,}", output)[0]
    for host in HOSTS:
        machines.start(host, f"{_RUN} --heal --hang-timeout 60s {module}:Worker {module}:Orders {module}:Books")
    machines.start(OPERATOR, f"{_RUN} {module}:Customers")
    market.wait("the first closed order", lambda: _counts(machines).get("entities"))


def _insist(market: Market, command: str) -> str:
    """Run an operator's command, and repeat it if it fails, as it does during an election."""
    for _ in range(ATTEMPTS - 1):
        try:
            return market.machines.run(OPERATOR, command)
        except RunFailed:
            market.wait_at_most(SAMPLE_S)
    return market.machines.run(OPERATOR, command)


def _counts(machines: Machines) -> dict[str, int]:
    file = machines.home(OPERATOR) / agents.COUNTS
    return json.loads(file.read_text("utf-8")) if file.exists() else {}


def record(market: Market, file: Path, duration_s: float) -> None:
    """Append a sample to the file at regular intervals."""
    start_s = time.monotonic()
    left_s = {machine: market.validity_left_s(machine) for machine in NODES}
    renewals = dict.fromkeys(NODES, 0)
    while (at_s := time.monotonic() - start_s) < duration_s + SAMPLE_S:
        for machine in NODES:
            before_s, left_s[machine] = left_s[machine], market.validity_left_s(machine)
            renewals[machine] += left_s[machine] > before_s
        counts = _counts(market.machines) | {"renewals": min(renewals.values())}
        sample = report.Sample(at_s=at_s, counts=counts, processes=processes.usages(file.parent))
        with file.open("a", encoding="utf-8") as output:
            print(json.dumps(sample), file=output)
        market.wait_at_most(SAMPLE_S)


def evaluate(file: Path) -> bool:
    samples = report.second_half([*map(json.loads, file.read_text("utf-8").splitlines())])
    period = f"from minute {samples[0]['at_s'] / 60:.0f} to minute {samples[-1]['at_s'] / 60:.0f}"
    return show(f"Work {period}", report.work(samples)) & show(f"Anonymous memory {period}", report.growth(samples))


def stored(market: Market) -> Iterator[Figure]:
    state = json.loads(_insist(market, "agentbus cluster prod --json").splitlines()[-1])
    streams = {stream["name"]: stream for stream in state["streams"]}
    yield Figure("size of the log, % of its limit", 100 * streams[LOG]["bytes"] / LOG_BYTES, at_most=87.5)
    yield Figure("keys that have not expired", streams[f"KV_default_{agents.BUCKET}"]["messages"], at_most=1000)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.endurance", description=__doc__)
    parser.add_argument("--minutes", type=int, default=120, help="the duration of the load (default: 120)")
    parser.add_argument("--evaluate", type=Path, metavar="FILE", help="only evaluate the samples of another run")
    options = parser.parse_args(argv)
    if options.minutes < 1:
        parser.error("--minutes must be at least 1")
    if options.evaluate:
        return 0 if evaluate(options.evaluate) else 1
    try:
        require_tools()
        file = Path(tempfile.mkdtemp(prefix="agentbus-endurance-")).resolve() / "samples.jsonl"
        print(f"The samples go to {file}. The machines' files and the logs are in the same folder.", flush=True)
        with Network() as network:
            market = Market(Machines(network, file.parent), VALID_S)
            set_up(market)
            comparisons = market.machines.start(OPERATOR, COMPARE)
            record(market, file, 60 * options.minutes)
            quiet = show("False alarms", false_alarms(comparisons, options.minutes))
            return 0 if quiet & evaluate(file) & show("Streams at the end", stored(market)) else 1
    except RunFailed as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    for number in STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)
    sys.exit(main())
