"""One process of the shop. It appends each call of the bank to a file, which survives the process."""

from __future__ import annotations

import argparse
import asyncio
from pathlib import Path

from agentbus import Agent, Node, run
from agentbus.conversations import Model
from agentbus.security import Identity

from .shop import Accounts, Assistant, Bank, Till, desk

FRAMEWORKS = ("model", "pydantic-ai", "langgraph")
BACK_OFFICE = "back-office"


def _agents(role: str, bank: Bank, model_url: str, identity: Path) -> list[Agent]:
    if role == BACK_OFFICE:
        return [Till(bank), Accounts()]
    if role == "model":
        return [Assistant(bank, Model("scripted", url=model_url, key="unused"))]
    if role == "pydantic-ai":
        from . import pydantic_agent

        return [pydantic_agent.assistant(bank, model_url)]
    from . import graph

    return [asyncio.run(graph.assistant(bank, model_url, Node(identity=Identity.load(identity))))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("role", choices=(*FRAMEWORKS, BACK_OFFICE))
    parser.add_argument("bank", type=Path)
    parser.add_argument("model_url")
    parser.add_argument("approver")
    parser.add_argument("--identity", type=Path, required=True)
    asked = parser.parse_args()

    def bank(order: str, key: str) -> None:
        with asked.bank.open("a") as calls:
            calls.write(f"{order} {key}\n")

    agents = _agents(asked.role, bank, asked.model_url, asked.identity)
    run(*agents, desk(asked.approver), identity=Identity.load(asked.identity))


if __name__ == "__main__":
    main()
