"""`Chain`, which reads contracts and sends transactions.

A transaction is signed once. If its outcome is unknown, the same bytes are sent again, and they are sent before any
later transaction. The chain runs them at most once, because they contain the account's nonce.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any, Protocol

from .._backoff import backoff_s
from .._validation import check_duration, real, shown
from ..errors import ChainFailed, ChainUnavailable, ConfigurationError
from ..hire._model import check_amount

if TYPE_CHECKING:
    from ._account_key import AccountKey

# pyright: reportPrivateUsage=false

CONTRACTS = ("anchor", "tabs")
MAX_GAS = 700_000
"""More gas than any transaction of these contracts needs."""
RESEND_S = 5.0
"""Seconds after which a transaction that is in no block is sent again."""


@cache
def compiled(contract: str) -> dict[str, Any]:
    """Return the ``abi``, ``bytecode`` and ``bytecode_runtime`` of a contract."""
    return json.loads((files("agentbus.chain") / "contracts" / f"{contract}.json").read_text())


def check_seconds(name: str, given: object) -> float:
    """Return a duration. Raises `ConfigurationError` unless it is a finite number above 0."""
    seconds = real(given)
    if seconds is None or not 0 < seconds < inf:
        raise ConfigurationError(f"{name}={shown(given)} is invalid. Use a number of seconds above 0")
    check_duration(name, seconds)
    return seconds


@dataclass(slots=True)
class SignedTransaction:
    """A transaction whose outcome is not known yet.

    Attributes:
        call: Its receiver, data and value.
        offered: Whether the chain may have received it.
    """

    call: dict[str, Any]
    raw: bytes
    hash: bytes
    offered: bool = False


class Web3Provider(Protocol):
    """Stands for ``AsyncBaseProvider`` of web3.py in annotations, so that reading them does not import web3.py."""

    async def make_request(self, method: Any, params: Any) -> Any: ...


class Chain:
    """A client of an EVM chain. Creating the first `Chain` imports web3.py, which takes about two seconds.

    Args:
        url: The HTTP URL of the chain's JSON-RPC endpoint, or an asynchronous provider of web3.py.
        key: The path of a file that contains the account's private key, as 64 hexadecimal digits. Without a key, the
            client can only read.
        chain_id: The id that the chain must have. By default, the client remembers the first id that the endpoint
            reports, and expects that id from then on.
        confirmations: The number of blocks that must confirm a transaction, including the block that contains it.
        timeout_s: How long to wait for a transaction to be confirmed.

    Raises:
        ConfigurationError: An argument or the key file is invalid, or the extra ``chain`` is not installed.
    """

    def __init__(
        self,
        url: str | Web3Provider,
        *,
        key: str | os.PathLike[str] | None = None,
        chain_id: int | None = None,
        confirmations: int = 1,
        timeout_s: float = 120.0,
    ) -> None:
        try:
            from ._account_key import AccountKey
            from ._json_rpc import JsonRpc
        except ModuleNotFoundError as error:
            text = f"{error.name} is not installed. Run pip install 'agentbus-network[chain]'"
            raise ConfigurationError(text) from None
        self.timeout_s = check_seconds("timeout_s", timeout_s)
        self.confirmations = check_amount("confirmations", confirmations, 1)
        self._id = None if chain_id is None else check_amount("chain_id", chain_id, 1)
        self._rpc = JsonRpc(url)
        self._eth = self._rpc.web3.eth
        self._account = None if key is None else AccountKey(key)
        self._pending: SignedTransaction | None = None

    @property
    def address(self) -> str:
        """The address of the account that `key` belongs to."""
        return self._key.address

    async def id(self) -> int:
        """Return the chain's id. Raises `ConfigurationError` if the endpoint serves an unexpected chain."""
        found: int = await self._rpc.ask(self._eth.chain_id)
        if self._id not in (None, found):
            raise ConfigurationError(f"{self._rpc.name} serves chain {found}, not chain {self._id}. Check the URL")
        self._id = found
        return found

    async def balance(self, address: str | None = None) -> int:
        """Return the balance of an account in wei, the chain's smallest unit. The default is the client's account."""
        return await self._rpc.ask(self._eth.get_balance(self._checked(self.address if address is None else address)))

    async def deploy(self, contract: str) -> str:
        """Deploy the contract ``"anchor"`` or ``"tabs"``, and return its address.

        Raises:
            ConfigurationError: The name is unknown, there is no key, or the chain is not the expected one.
            ChainFailed: The key has too few coins, or the chain refused the transaction.
            ChainUnavailable: The outcome is unknown. Repeating the call on this object does not deploy twice.
        """
        if contract not in CONTRACTS:
            raise ConfigurationError(f"there is no contract {shown(contract)}. Use 'anchor' or 'tabs'")
        return (await self._send({"data": compiled(contract)["bytecode"], "value": 0}))["contractAddress"]

    @property
    def _key(self) -> AccountKey:
        if self._account is None:
            raise ConfigurationError("this Chain has no key, so it can only read. Pass key=Path('chain.key')")
        return self._account

    def _checked(self, address: object) -> str:
        """Return an address with its checksum. An address in mixed case must already have the right checksum."""
        web3 = self._rpc.web3
        if isinstance(address, str) and web3.is_address(address):
            checked: str = web3.to_checksum_address(address)
            if address[-40:] in (checked[2:], checked[2:].lower(), checked[2:].upper()):
                return checked
        raise ConfigurationError(
            f"{shown(address)} is not an address, or has a wrong checksum. Write 0x and 40 hexadecimal digits"
        )

    async def _now(self) -> float:
        """Return the earliest time of the next block. The latest block of an idle chain may be old."""
        return max(time.time(), await self._block_time())

    async def _block_time(self) -> int:
        return (await self._rpc.ask(self._eth.get_block("latest")))["timestamp"]

    async def _check_coins(self, needed: int) -> None:
        if (balance := await self.balance()) < needed:
            amount = f"only {balance:,} wei, and needs at least {needed:,}" if balance else "no coins"
            raise ChainFailed(f"account {self.address} has {amount} on chain {self._id}. Send coins to this address")

    async def _check_gas(self, gas: int) -> None:
        """Raise `ChainFailed` unless the account can pay for `gas`. On some private chains, gas is free."""
        await self._check_coins(gas * await self._rpc.ask(self._eth.gas_price))

    async def _code(self, address: str) -> bytes:
        return bytes(await self._rpc.ask(self._eth.get_code(address)))

    # -- transactions ----------------------------------------------------------------------------------------------

    async def _send(self, call: dict[str, Any]) -> Any:
        """Run a transaction, and return its receipt."""
        async with self._key.exclusive(self.timeout_s):
            receipt = None
            if (earlier := self._pending) is not None:
                receipt = await self._finish_earlier(earlier, call)
            if receipt is None:
                self._pending = await self._sign(call)
                receipt = await self._finish(self._pending)
        if not receipt["status"]:
            raise ChainFailed(
                f"transaction 0x{bytes(receipt['transactionHash']).hex()} was reverted, so only its fee was paid. "
                "Check whether another process uses the same key"
            )
        return receipt

    async def _finish_earlier(self, earlier: SignedTransaction, call: dict[str, Any]) -> Any:
        """Finish a transaction whose sender has stopped waiting. Return its receipt if `call` repeats it."""
        try:
            receipt = await self._finish(earlier)
        except ChainUnavailable:
            raise
        except ChainFailed:
            return None
        return receipt if earlier.call == call else None

    async def _sign(self, call: dict[str, Any]) -> SignedTransaction:
        ask, eth = self._rpc.ask, self._eth
        chain_id = await self.id()
        await self._check_coins(call["value"])
        # The bytes are never signed again, so the fee cap leaves room for the base fee to double.
        if (base := (await ask(eth.get_block("latest"))).get("baseFeePerGas")) is None:
            fees = {"gasPrice": (price := await ask(eth.gas_price))}
        else:
            tip = max(0, await ask(eth.gas_price) - base)
            fees = {"maxFeePerGas": (price := 2 * base + tip), "maxPriorityFeePerGas": tip}
        try:
            gas = call.get("gas") or await ask(eth.estimate_gas({**call, "from": self.address})) * 5 // 4
        except ChainUnavailable:
            raise
        except ChainFailed:  # Some endpoints refuse an estimate if the account cannot pay the fee.
            await self._check_coins(call["value"] + MAX_GAS * price)
            raise
        await self._check_coins(call["value"] + gas * price)
        nonce = await ask(eth.get_transaction_count(self.address, "pending"))
        raw = self._key.sign_transaction({**call, **fees, "gas": gas, "nonce": nonce, "chainId": chain_id})
        return SignedTransaction(call, raw, self._rpc.web3.keccak(raw))

    async def _finish(self, transaction: SignedTransaction) -> Any:
        """Send a transaction until it counts. It stays pending only if this is cancelled or ends without an outcome."""
        now = asyncio.get_running_loop().time
        deadline, resend_at, steps = now() + self.timeout_s, now(), count()
        refusal: ChainFailed | None = None
        while True:
            why = "the fee may be too low, or the chain makes no blocks"
            try:
                receipt = await self._receipt(transaction) if transaction.offered else None
                if receipt is None and now() >= resend_at:
                    first, transaction.offered, resend_at = not transaction.offered, True, now() + RESEND_S
                    refusal = await self._offer(transaction)
                    if refusal is not None and first:
                        break
                    receipt = await self._receipt(transaction)
                if receipt is not None:
                    refusal = None
                    if await self._confirmed_block() >= receipt["blockNumber"]:
                        self._pending = None
                        return receipt
            except ChainFailed as error:
                why, refusal = str(error), None
            if now() >= deadline:
                break
            await asyncio.sleep(backoff_s(next(steps), 0.05, 2.0))
        if refusal is not None:
            self._pending = None
            raise refusal
        raise ChainUnavailable(
            f"transaction 0x{bytes(transaction.hash).hex()} was not confirmed within {self.timeout_s:g} s: {why}. It "
            "may still run, and is sent again before the next transaction"
        )

    async def _offer(self, transaction: SignedTransaction) -> ChainFailed | None:
        """Send the bytes, and return the chain's refusal. A refusal of bytes that the chain already has is ignored."""
        try:
            await self._rpc.ask(self._eth.send_raw_transaction(transaction.raw))
        except ChainUnavailable:
            raise
        except ChainFailed as refusal:
            if await self._rpc.find(self._eth.get_transaction(transaction.hash)) is None:
                return refusal
        return None

    async def _receipt(self, transaction: SignedTransaction) -> Any:
        return await self._rpc.find(self._eth.get_transaction_receipt(transaction.hash))

    async def _confirmed_block(self) -> int:
        return max(0, await self._rpc.ask(self._eth.block_number) - self.confirmations + 1)


class DeployedContract:
    """One of `CONTRACTS` at an address."""

    def __init__(self, chain: Chain, name: str, address: str) -> None:
        if not isinstance(chain, Chain):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"a {type(chain).__name__} is not a Chain. Pass Chain(url, key=...)")
        self.chain = chain
        self.address = chain._checked(address)
        self._name = name
        self._contract = chain._eth.contract(self.address, abi=compiled(name)["abi"])

    async def check(self) -> int:
        """Return the chain's id. Raises `ConfigurationError` unless the address has exactly this contract's code."""
        chain = self.chain
        chain_id = await chain.id()
        code = f"0x{(await chain._code(self.address)).hex()}"
        if code != compiled(self._name)["bytecode_runtime"]:
            found = "no contract" if code == "0x" else "another contract"
            raise ConfigurationError(
                f"{self.address} on chain {chain_id} has {found}, but the contract {self._name!r} is needed. Check the "
                f"address and the chain's URL, or run `agentbus chain deploy {self._name}`"
            )
        return chain_id

    async def read(self, function: str, *arguments: object, confirmed: bool = False) -> Any:
        """Call a view function at the latest block, or at the latest block that has enough confirmations."""
        block = await self.chain._confirmed_block() if confirmed else "latest"
        return await self.chain._rpc.ask(self._contract.functions[function](*arguments).call(block_identifier=block))

    async def send(self, function: str, *arguments: object, value: int = 0, gas: int = 0) -> Any:
        """Run a function in a transaction, and return the receipt. Without `gas`, the endpoint tries the call first."""
        data = self._contract.encode_abi(function, arguments)
        return await self.chain._send(
            {"to": self.address, "data": data, "value": value, **({"gas": gas} if gas else {})}
        )

    async def events(self, topics: list[bytes], first: int) -> list[bytes]:
        """Return the data of all matching events from block `first` on."""
        ask, eth = self.chain._rpc.ask, self.chain._eth
        last: int = await ask(eth.block_number)
        found: list[bytes] = []
        span, wanted = last - first + 1, {"address": self.address, "topics": [f"0x{each.hex()}" for each in topics]}
        while first <= last:
            try:
                logs = await ask(eth.get_logs({**wanted, "fromBlock": first, "toBlock": min(last, first + span - 1)}))
            except ChainFailed:
                if span == 1:
                    raise
                span = max(1, span // 4)  # Public endpoints limit the range, and each reports that in its own way.
                continue
            found += [bytes(log["data"]) for log in logs]
            first += span
        return found
