"""MCP's conformance suite and schemathesis against a gateway. `make gateways` installs both and runs this file."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from agentbus.gateways._clients_file import add_client
from tests.gateways.shop import served

TOOLS = Path(__file__).parents[2] / ".venv-gateways"
IN_BOTH = ("tools-list", "tools-call-simple-text", "tools-call-error", "dns-rebinding-protection")
SCENARIOS = {
    "2025-11-25": (*IN_BOTH, "server-initialize", "ping"),
    "2026-07-28": (
        *IN_BOTH,
        "server-sse-multiple-streams",
        "http-header-validation",
        "input-required-result-unsupported-methods",
        "input-required-result-validate-input",
    ),
}
"""The other scenarios need resources, prompts, sampling or tools that return images."""


async def run(*words, folder, **environment):
    process = await asyncio.create_subprocess_exec(
        *words,
        cwd=folder,
        env=os.environ | environment,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output = (await process.communicate())[0].decode()
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode == 0, output
    return output


@pytest.mark.parametrize(("version", "scenario"), [(each, name) for each in SCENARIOS for name in SCENARIOS[each]])
async def test_mcp_conformance(version, scenario, tmp_path):
    suite = TOOLS / "node/bin/node", TOOLS / "node_modules/.bin/conformance", "server"
    async with served() as site:
        words = "--url", f"{site.gateway.url}/mcp", "--spec-version", version, "--scenario", scenario
        output = await run(*suite, *words, folder=tmp_path)
    assert ", 0 failed" in output
    assert "Passed: 0/" not in output


async def test_schemathesis_finds_no_failure(tmp_path):
    key = add_client(tmp_path / "clients.toml", "tester", [])
    async with served(clients=tmp_path / "clients.toml") as site:
        words = f"{site.gateway.url}/openapi.json", "--header", f"Authorization: Bearer {key}", "--seed", "1"
        program = sys.executable, "-S", "-m", "schemathesis.cli", "run", "--max-examples", "25"
        output = await run(*program, *words, folder=tmp_path, PYTHONPATH=str(TOOLS / "python"))
    assert "Tested: 3" in output
