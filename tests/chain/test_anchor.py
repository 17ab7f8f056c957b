"""The contract `anchor`, its agent, and `agentbus audit verify --anchor`."""

import asyncio
import json

import pytest

from agentbus import Node
from agentbus.chain import Anchor, _anchor
from agentbus.chain._client import DeployedContract
from agentbus.cli import main
from agentbus.errors import AgentBusError, ChainFailed, ChainUnavailable, LedgerInvalid
from agentbus.ledger import Ed25519, Key, Reader
from harness.local_chain import add_records, ledger_in, write_log
from harness.waiting import until
from tests.runtime.test_dead_tasks import fail_once

pytestmark = pytest.mark.slow

KEY = Ed25519("example.org/office")
ORIGIN = bytes(range(32))


async def test_the_contract_accepts_only_the_same_history_from_its_owner(evm, tmp_path):
    chain = evm.client(tmp_path / "key")
    contract = DeployedContract(chain, "anchor", await chain.deploy("anchor"))
    await write_log(tmp_path / "honest", KEY, 300)
    await write_log(tmp_path / "forged", KEY, 300, b"forged")
    log, forged, old = Reader(tmp_path / "honest", 300), Reader(tmp_path / "forged", 300), 0
    for size in (1, 2, 3, 6, 8, 13, 257, 283):
        await contract.send("advance", ORIGIN, size, log.root(size), log.prove_consistency(old, size))
        old = size
    root, proof = log.root(300), log.prove_consistency(old, 300)
    for reason, arguments in [
        ("another history", (ORIGIN, 300, forged.root(300), forged.prove_consistency(old, 300))),
        ("another history", (ORIGIN, 300, forged.root(300), proof)),
        ("another history", (ORIGIN, 300, root, proof[:-1])),
        ("another history", (ORIGIN, 300, root, [*proof, root])),
        ("another history", (ORIGIN, 300, log.root(old), [])),
        ("another log", (bytes(32), 300, root, proof)),
        ("not grown", (ORIGIN, old, forged.root(old), [])),
    ]:
        with pytest.raises(ChainFailed, match=reason):
            await contract.send("advance", *arguments)
    stranger = DeployedContract(evm.client(tmp_path / "stranger"), "anchor", contract.address)
    with pytest.raises(ChainFailed, match="only the deploying key"):
        await stranger.send("advance", ORIGIN, 300, root, proof)
    assert (await contract.read("head"))[2:] == [old, log.root(old)]


async def test_an_audit_finds_a_log_that_was_rewritten_with_the_right_key(evm, tmp_path, capsys):
    chain = evm.client(tmp_path / "key")
    address = await chain.deploy("anchor")

    async def audit(name):
        capsys.readouterr()
        words = ["--key", str(Key.of(KEY)), "--rpc", evm.url, "--anchor", address, "--json"]
        status = await asyncio.to_thread(main, ["audit", "verify", str(tmp_path / name), *words])
        report = json.loads(capsys.readouterr().out)
        return status, report["anchored"], " ".join(each["text"] for each in report["findings"])

    await write_log(tmp_path / "honest", KEY, 5)
    assert await audit("honest") == (1, 0, "the contract has anchored no records yet")
    ledger = ledger_in(tmp_path / "honest", KEY)
    anchor = Anchor(ledger, chain, address)
    async with Node("memory://", agents=[ledger, anchor]):
        await until(lambda: anchor.size == 5)
        await add_records(ledger, 2)
        assert [await anchor.advance(), await anchor.advance()] == [7, 7]
        await add_records(ledger, 2)
    assert len(evm.gas()) == 3
    assert await audit("honest") == (0, 7, "")

    for name, key, count, text in [
        ("rewritten", KEY, 9, b"forged"),
        ("has only 6", KEY, 6, b"honest"),
        ("another log", Ed25519("example.org/other"), 9, b"honest"),
    ]:
        await write_log(tmp_path / name, key, count, text)
        if key is KEY:
            status, anchored, findings = await audit(name)
            assert (status, anchored, name in findings) == (1, 0, True)
        ledger = ledger_in(tmp_path / name, key)
        anchor = Anchor(ledger, chain, address)
        async with Node("memory://", agents=[ledger, anchor]):
            with pytest.raises(LedgerInvalid, match=name):
                await anchor.advance()
    assert main(["audit", "verify", str(tmp_path), "--anchor", address]) == 2


async def test_the_log_continues_while_the_chain_is_away(evm, tmp_path):
    chain, ledger = evm.client(tmp_path / "key"), ledger_in(tmp_path / "log", KEY)
    anchor = Anchor(ledger, chain, await chain.deploy("anchor"), every_s=0.05)
    evm.away = True
    async with Node("memory://", agents=[anchor, ledger]):
        await until(lambda: isinstance(anchor.failure, ChainUnavailable))
        await add_records(ledger, 3)
        evm.away = False
        await until(lambda: anchor.size == 3)
        await add_records(ledger, 1)
        await until(lambda: anchor.size == 4)


async def test_the_wrong_key_prevents_the_start(evm, tmp_path, monkeypatch):
    monkeypatch.setattr(_anchor, "CHECK_S", 60.0)
    address = await evm.client(tmp_path / "key").deploy("anchor")
    anchor = Anchor(ledger_in(tmp_path / "log", KEY), evm.client(tmp_path / "other"), address)
    with pytest.raises(AgentBusError, match="key that has deployed it"):
        async with Node("memory://", agents=[anchor]):
            pass


async def test_node_is_not_ready_after_the_anchoring_task_has_died(evm, tmp_path, monkeypatch):
    chain, ledger = evm.client(tmp_path / "key"), ledger_in(tmp_path / "log", KEY)
    anchor = Anchor(ledger, chain, await chain.deploy("anchor"))
    calls = fail_once(monkeypatch, Anchor, "_keep_anchoring", after_s=0)
    async with Node("memory://", agents=[ledger, anchor]) as node:
        await until(lambda: "internal task" in node.not_ready)
        assert (len(calls), type(anchor.failure)) == (1, ChainFailed)
