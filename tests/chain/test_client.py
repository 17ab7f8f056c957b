"""Keys, transactions, the stored bytecode, and `agentbus chain deploy`."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest
import rlp

from agentbus.chain import Chain, _client
from agentbus.chain._client import DeployedContract
from agentbus.cli import main
from agentbus.errors import ChainFailed, ChainUnavailable, ConfigurationError
from harness.waiting import until
from tests.cli.commands import ROOT, finish, start

from .compile import CONTRACTS

SEND = "eth_sendRawTransaction"
AT_ONCE_S = 1e-300
"""A timeout that has passed after the first try, even if the clock has not advanced."""


@pytest.mark.slow
def test_the_stored_bytecode_is_compiled_from_the_sources(tmp_path):
    subprocess.run([sys.executable, "-m", "tests.chain.compile", tmp_path], cwd=ROOT, check=True)
    for name in _client.CONTRACTS:
        fresh = json.loads((tmp_path / f"{name}.json").read_text())
        assert fresh == _client.compiled(name), f"Run `python -m tests.chain.compile` to update {CONTRACTS}"


async def test_two_clients_with_one_key_never_share_a_nonce(evm, tmp_path):
    clients = [evm.client(tmp_path / "key"), Chain(evm.url, key=tmp_path / "key")]
    addresses = await asyncio.gather(*(client.deploy("anchor") for client in clients * 2))
    assert len(set(addresses)) == len(set(evm.sent)) == 4


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["request lost", "answer lost", "forgotten"])
async def test_a_lost_transaction_is_sent_again_unchanged(evm, tmp_path, monkeypatch, fault):
    monkeypatch.setattr(_client, "RESEND_S", 0.0)
    chain = evm.client(tmp_path / "key")
    evm.faults[SEND] = [fault]
    await DeployedContract(chain, "anchor", await chain.deploy("anchor")).check()
    assert evm.sent == evm.sent[:1] * (1 if fault == "answer lost" else 2)


@pytest.mark.parametrize(("then", "transactions"), [("anchor", 1), ("tabs", 2)])
async def test_a_transaction_that_timed_out_is_finished_before_the_next(evm, tmp_path, monkeypatch, then, transactions):
    monkeypatch.setattr(_client, "RESEND_S", 0.0)
    chain = evm.client(tmp_path / "key", timeout_s=AT_ONCE_S)
    evm.faults[SEND] = ["request lost"]
    with pytest.raises(ChainUnavailable, match="may still run"):
        await chain.deploy("anchor")
    chain.timeout_s = 60
    await DeployedContract(chain, then, await chain.deploy(then)).check()
    assert evm.sent[0] == evm.sent[1]
    assert len(evm.gas()) == transactions


async def test_a_stuck_transaction_gets_higher_fees_up_to_the_maximum(evm, tmp_path, monkeypatch):
    monkeypatch.setattr(_client, "RESEND_S", 0.0)
    monkeypatch.setattr(_client, "STUCK_S", 0.0)
    monkeypatch.setattr(_client, "backoff_s", lambda *_: 0.0)
    chain = evm.client(tmp_path / "key", max_fee_factor=2)
    evm.faults[SEND] = ["forgotten"] * 5
    await DeployedContract(chain, "anchor", await chain.deploy("anchor")).check()
    versions = [rlp.decode(bytes.fromhex(raw[4:])) for raw in evm.sent]
    assert {version[1] for version in versions} == {b""}, "all versions have the nonce 0"
    caps = [int.from_bytes(version[3]) for version in versions]
    assert [round(cap / caps[0], 2) for cap in caps] == [1, 1.25, 1.56, 1.95, 1.95, 1.95]


@pytest.mark.parametrize(("then", "faults"), [("anchor", []), ("tabs", ["refused"])])
async def test_a_transaction_that_the_chain_drops_is_unknown_and_frees_its_nonce(
    evm, tmp_path, monkeypatch, then, faults
):
    monkeypatch.setattr(_client, "RESEND_S", 0.0)
    chain = evm.client(tmp_path / "key", timeout_s=AT_ONCE_S)
    evm.faults[SEND] = ["refused", "forgotten", "refused", *faults]
    with pytest.raises(ChainFailed, match="base fee") as refused:
        await chain.deploy("anchor")
    assert not refused.value.retryable
    with pytest.raises(ChainUnavailable, match=r"base fee\. It may still run"):
        await chain.deploy("anchor")
    chain.timeout_s = 60
    await DeployedContract(chain, then, await chain.deploy(then)).check()
    assert evm.web3.eth.get_transaction_count(chain.address) == 1


async def test_a_transaction_that_is_refused_after_a_rise_of_the_fees_is_signed_again(evm, tmp_path):
    chain = evm.client(tmp_path / "key")
    evm.faults[SEND] = ["refused"]
    evm.patch["eth_gasPrice"] = lambda price: hex(int(price, 16) * (5 if evm.sent else 1))
    await DeployedContract(chain, "anchor", await chain.deploy("anchor")).check()
    first, second = [rlp.decode(bytes.fromhex(raw[4:])) for raw in evm.sent]
    assert (first[1], int.from_bytes(second[3]) > 2 * int.from_bytes(first[3])) == (second[1], True)


async def test_a_transaction_waits_for_its_confirmations(evm, tmp_path):
    deploying = asyncio.create_task(evm.client(tmp_path / "key", confirmations=2).deploy("anchor"))
    evm.faults["eth_blockNumber"] = polls = [None, None]
    await until(lambda: not polls or deploying.done())
    assert not deploying.done()
    evm.mine()
    assert (await deploying).startswith("0x")


@pytest.mark.parametrize("coins", [0, 10**14])
async def test_a_key_without_enough_coins_is_named(evm, tmp_path, coins):
    chain = evm.client(tmp_path / "key", coins)
    with pytest.raises(ChainFailed, match=f"{chain.address} has .* Send coins"):
        await chain.deploy("tabs")
    assert not evm.sent


async def test_a_private_chain_may_have_signed_blocks_and_free_gas(evm, tmp_path):
    evm.patch["eth_getBlockByNumber"] = lambda block: block | {"extraData": "0x" + "ab" * 97}
    assert (await evm.client(tmp_path / "key").deploy("anchor")).startswith("0x")
    evm.patch = {
        "eth_getBlockByNumber": lambda block: block | {"baseFeePerGas": "0x0"},
        "eth_gasPrice": lambda _: "0x0",
    }
    poor = evm.client(tmp_path / "poor", coins=0)
    assert (await poor._prepare({"data": "0x00", "value": 0}))["maxFeePerGas"] == 0


async def test_the_wrong_chain_and_the_wrong_contract_are_refused(evm, tmp_path):
    chain = evm.client(tmp_path / "key")
    with pytest.raises(ConfigurationError, match="not chain 5"):
        await Chain(evm.url, key=tmp_path / "key", chain_id=5).deploy("tabs")
    with pytest.raises(ConfigurationError, match="has no contract"):
        await DeployedContract(chain, "tabs", chain.address).check()
    with pytest.raises(ConfigurationError, match="has another contract"):
        await DeployedContract(chain, "tabs", await chain.deploy("anchor")).check()
    for address in ("0x12", "0x5FbDB2315678afecb367f032d93F642f64180aA3", None):
        with pytest.raises(ConfigurationError, match="not an address"):
            DeployedContract(chain, "tabs", address)


async def test_errors_show_no_secret(evm, tmp_path):
    secret = "c0ffee" * 10 + "c0ff"
    (tmp_path / "long").write_text(secret + "00")
    (tmp_path / "zero").write_text("0" * 64)
    for key in (secret, Path(secret), tmp_path / "long", tmp_path / "zero", tmp_path / "missing"):
        with pytest.raises(ConfigurationError, match="key") as raised:
            Chain(evm.url, key=key)
        assert "c0ffee" not in str(raised.value)
    with pytest.raises(ConfigurationError, match="http://HOST:PORT"):
        Chain("127.0.0.1:8545")
    evm.away = True
    with pytest.raises(ChainUnavailable, match="503") as raised:
        await Chain(f"{evm.url}/{secret}").id()
    assert "c0ffee" not in str(raised.value)


@pytest.mark.extended
async def test_the_command_deploys_and_keeps_the_recursion_limit(evm, tmp_path):
    chain = evm.client(tmp_path / "key")
    script = "import sys; from agentbus.cli import main; main(sys.argv[1:]); print(sys.getrecursionlimit())"
    words = ("chain", "deploy", "tabs", "--rpc", evm.url, "--key", str(tmp_path / "key"))
    address, limit = (await finish(await start("-c", script, *words))).out.split()
    await DeployedContract(chain, "tabs", address).check()
    assert limit == "1000"
    ended = await finish(await start("-c", f"import sys; sys.modules['eth_keys'] = None; {script}", *words))
    assert 'pip install "agentbus-network[chain]"' in ended.err
    assert main(["chain", "deploy", "bank", *words[3:]]) == 2
