"""Tests the service in virtual time, with a stand-in for the model: ``pytest examples/intake``."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from agentbus import Agent, AgentBusError, Context, Node, on
from agentbus.detection import Incident
from agentbus.membership import Membership
from agentbus.testing import Simulation

from .classifiers import Own, Partner, Rented
from .documents import DECIDE_WITHIN_S
from .messages import Decision, Upload
from .store import Store
from .story import INVOICE, POSTCARD, submit, time_upload
from .vendor_api import VendorApi
from .worker import create_agents


def keyword_model(text: str) -> tuple[str, float]:
    return ("invoice", 0.9) if "Invoice" in text else ("contract", 0.1 if text == POSTCARD else 0.9)


class Service:
    """Two copies of the service, the classifiers and the outside API."""

    def __init__(self, folder: Path) -> None:
        self.api = VendorApi()
        self.store = Store(folder / "intake.db")

    async def start(self, sim: Simulation, *office_agents: Agent) -> Node:
        """Return a node from which documents can be uploaded."""
        await sim.node("classifiers", agents=[Own(keyword_model), Rented(keyword_model), Partner(keyword_model)])
        for name in ("a", "b"):
            http = httpx.AsyncClient(transport=httpx.ASGITransport(self.api.app), base_url="http://api")
            await sim.node(name, agents=[Membership(), *create_agents(http, self.store)])
        return await sim.node("office", agents=office_agents)

    def statuses(self) -> dict[str, str]:
        return {document.id: document.status for document in self.store.documents()}


@pytest.fixture
def service(tmp_path: Path) -> Service:
    return Service(tmp_path)


def invoice(number: int, customer: str = "large", urgency: int = 0) -> Upload:
    return Upload(id=f"invoice-{number}", customer=customer, text=INVOICE, urgency=urgency)


def test_urgent_documents_and_other_customers_overtake_a_backlog_that_survives_a_crash(service: Service) -> None:
    async def scenario(sim: Simulation) -> None:
        office = await service.start(sim)
        bulk = [await submit(office, invoice(number)) for number in range(100)]
        assert await time_upload(office, invoice(100, urgency=1)) < 2
        assert await time_upload(office, invoice(101, customer="small")) < 2
        sim.crash("a")
        await asyncio.gather(*(turn.result() for turn in bulk))

    Simulation(seed=1).run(scenario)
    assert list(service.statuses().values()) == ["done"] * 102
    assert (len(service.api.keys), service.api.throttled) == (102, 0)
    assert {document.classifier for document in service.store.documents()} == {"own", "rented", "partner"}


def test_person_labels_an_unclear_document(service: Service) -> None:
    async def scenario(sim: Simulation) -> None:
        turn = await submit(await service.start(sim), Upload(id="card", customer="ann", text=POSTCARD))
        await sim.sleep(60)
        assert service.statuses() == {"card": "review"}
        await turn.signal(Decision(label="private"))
        assert (await turn.result()).label == "private"

    Simulation(seed=1).run(scenario)


def test_failed_documents_are_marked_and_each_night_has_one_report(service: Service) -> None:
    async def scenario(sim: Simulation) -> None:
        office = await service.start(sim)
        await time_upload(office, invoice(1))
        await submit(office, Upload(id="undecided", customer="ann", text=POSTCARD))
        with pytest.raises(AgentBusError, match="422"):
            await time_upload(office, Upload(id="empty", customer="ann", text=""))
        await sim.skip(DECIDE_WITHIN_S + 60)

    Simulation(seed=1).run(scenario)
    assert service.statuses() == {"empty": "failed", "invoice-1": "done", "undecided": "failed"}
    assert [(report["done"], report["failed"]) for report in service.store.reports()] == [(1, 1)] * 3


def test_slow_api_starts_an_incident(service: Service) -> None:
    incidents: list[Incident] = []

    class Operator(Agent):
        @on(Incident)
        async def note(self, incident: Incident, ctx: Context) -> None:
            incidents.append(incident)

    async def scenario(sim: Simulation) -> None:
        office = await service.start(sim, Operator())
        for number in range(100):
            if number == 75:
                assert incidents == []
                service.api.takes_s = 2.0
            await submit(office, invoice(number))
            await sim.sleep(5)

    Simulation(seed=1).run(scenario)
    assert (incidents[0].metric, incidents[0].state) == ("handlers/documents.process/duration_s", "started")
