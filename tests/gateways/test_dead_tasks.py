"""A node is not ready after a task of a gateway or of another built-in agent has died."""

import sys

import pytest

from agentbus import Node, Supervision
from agentbus.gateways import Gateway, McpTools
from agentbus.gateways._clients import ClientRegistry
from agentbus.ledger import Ed25519, InBucket, Ledger
from agentbus.market.escrow import EscrowLedger
from agentbus.market.escrow._writer import EscrowWriter
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals
from harness.waiting import until
from tests.runtime.test_dead_tasks import fail_once


def ledger():
    return Ledger(InBucket("log"), Ed25519("example.org/log"), witnesses={})


@pytest.mark.parametrize(
    ("make", "owner", "method"),
    [
        (lambda: Gateway(["shop"], port=0), ClientRegistry, "follow"),
        (lambda: McpTools(command=[sys.executable]), McpTools, "_keep_connected"),
        (lambda: Approvals([KeyPair.create().public]), Approvals, "_restore"),
        (EscrowLedger, EscrowWriter, "run"),
        (ledger, Ledger, "_write"),
        (ledger, Ledger, "_ask_witnesses"),
    ],
)
async def test_node_is_not_ready_without_a_task_of_its_agent(monkeypatch, make, owner, method):
    monkeypatch.setattr("agentbus.gateways._mcp_tools.CONNECT_S", 0.01)
    fail_once(monkeypatch, owner, method, after_s=0)
    async with Node("memory://") as node:
        await node.add(make(), name="service", supervision=Supervision(max_restarts=0))
        await until(lambda: node.not_ready == "an internal task of the agent 'service' has failed")
