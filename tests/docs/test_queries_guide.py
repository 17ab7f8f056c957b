"""The projections of docs/guides/queries.md match the orders despite faults."""

import runpy
from functools import partial
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from agentbus import AgentBusError
from agentbus.testing import Simulation, explore

from .test_code_blocks import ROOT, program

pytestmark = pytest.mark.slow


def scenario(folder, without=""):
    """Return a scenario for the page's code, from which `without` is removed."""
    code = program(ROOT / "docs" / "guides" / "queries.md")
    assert without in code
    script = folder / "page.py"
    script.write_text(code.replace(without, ""))
    return partial(reporting, SimpleNamespace(**runpy.run_path(str(script))))


async def publish(sim, web, event):
    while True:
        try:
            await web.publish(event, durable=True, id=event.order)
            return
        except AgentBusError as error:
            if not error.retryable:
                raise
            await sim.sleep(1.0)


async def reporting(page, sim):
    with TemporaryDirectory() as folder:
        path = f"{folder}/reports.db"
        page.execute(path, page.SCHEMA)
        await sim.node("shop", agents=[page.Orders(), page.Customers()])
        for name in ("a", "b"):
            await sim.node(name, agents=[page.Reports(path)])
        web = await sim.node("web")
        async with sim.chaos():
            await publish(sim, web, page.Placed(order="1", customer="ann", cents=700))
            await publish(sim, web, page.Placed(order="2", customer="ann", cents=300))
            await sim.sleep(1.0)
            await publish(sim, web, page.Paid(order="1"))
        still_open = await web.request(page.ListOpen(customer="ann"), page.OpenOrders, to="customers")
        assert dict(still_open.cents) == {"2": 300}
        totals = page.execute(path, "SELECT status, SUM(cents) FROM orders GROUP BY status")
        assert dict(totals) == {"open": 300, "paid": 700}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("runs", [3, pytest.param(200, marks=pytest.mark.extended)])
def test_the_projections_are_exact_under_faults(runs, tmp_path):
    explore(scenario(tmp_path), runs=runs)


def test_only_the_version_check_keeps_a_redelivered_event_from_reopening_an_order(tmp_path):
    crash = [(0.0, "crash", "*", 1.0, "await Reports.update+2")]
    Simulation(faults=crash).run(scenario(tmp_path))
    broken = scenario(tmp_path, without="WHERE excluded.version >= orders.version")
    with pytest.raises(AssertionError):
        Simulation(faults=crash).run(broken)
