"""eth-tester behind a JSON-RPC endpoint on loopback, which can lose requests and answers."""

import json
import os
import sys
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, cast

from agentbus import Node
from agentbus.chain import Chain
from agentbus.ledger import Folder, Kind, Ledger, Record, Signer

GAS = 600_000


class LocalChain:
    """Attributes:
    faults: Maps a method to what happens to its next requests: "request lost", "answer lost", "forgotten",
        "refused" or "rate limit".
    away: Whether every request gets the HTTP status 503.
    sent: The signed transactions that have arrived.
    log_span: The most blocks in one search for events.
    patch: Maps a method to a function that changes its results.
    """

    def __init__(self) -> None:
        limit = sys.getrecursionlimit()  # The libraries raise it, which would affect other tests.
        from web3 import EthereumTesterProvider, Web3

        provider = EthereumTesterProvider()
        sys.setrecursionlimit(limit)
        self.web3: Any = Web3(provider, middleware=[])
        self.tester: Any = provider.ethereum_tester
        self.url = ""
        self._request: Any = provider.request_func(self.web3, self.web3.middleware_onion)
        self._lock = threading.Lock()
        self._start = self.tester.take_snapshot()
        self.reset()

    def reset(self) -> None:
        self.faults: dict[str, list[str | None]] = {}
        self.away = False
        self.sent: list[str] = []
        self.log_span = 10**9
        self.patch: dict[str, Callable[[Any], object]] = {}
        with self._lock:
            self.tester.revert_to_snapshot(self._start)

    def client(self, key: Path, coins: int = 10**20, **options: Any) -> Chain:
        """Create a key file, and return a client whose account has `coins`."""
        key.write_text(os.urandom(32).hex())
        chain = Chain(self.url, key=key, **options)
        if coins:
            with self._lock:
                self.web3.eth.send_transaction(
                    {"from": self.web3.eth.accounts[0], "to": chain.address, "value": coins, "gas": 21_000}
                )
        return chain

    def mine(self, later_s: int = 0) -> None:
        with self._lock:
            if later_s:
                self.tester.time_travel(self.web3.eth.get_block("pending")["timestamp"] + later_s)
            self.tester.mine_blocks(1)

    def next_block_in(self, later_s: int) -> None:
        """Let time pass without a block."""
        with self._lock:
            chain = self.tester.backend.chain
            chain.header = chain.header.copy(timestamp=chain.header.timestamp + later_s)

    def gas(self) -> list[int]:
        """Return the gas of each transaction in `sent`."""
        with self._lock:
            hashes = dict.fromkeys(self.web3.keccak(hexstr=raw) for raw in self.sent)
            return [self.web3.eth.get_transaction_receipt(each)["gasUsed"] for each in hashes]

    def _estimate(self, call: dict[str, Any]) -> dict[str, Any]:
        """Run the call once. eth-tester would run it a dozen times to find the least gas."""
        if "to" in call:
            self._request("eth_call", [{**call, "gas": hex(GAS)}, "latest"])
        return {"result": GAS}

    def answer(self, method: str, params: list[Any]) -> dict[str, Any] | None:
        fault = self.faults[method].pop(0) if self.faults.get(method) else None
        if self.away:
            return None
        if fault == "rate limit":
            return {"status": 429}
        if method == "eth_sendRawTransaction":
            self.sent.append(params[0])
        if fault == "refused":
            return {"error": {"code": -32003, "message": "max fee per gas less than block base fee"}}
        if fault in ("request lost", "forgotten"):
            return None if fault == "request lost" else {"result": "0x" + "00" * 32}
        if method == "eth_getLogs" and int(params[0]["toBlock"], 16) - int(params[0]["fromBlock"], 16) >= self.log_span:
            return {"error": {"code": -32602, "message": "the range is too large"}}
        try:
            with self._lock:
                response = self._estimate(params[0]) if method == "eth_estimateGas" else self._request(method, params)
        except Exception as error:
            reverted = type(error).__name__ == "TransactionFailed"
            response = {"error": {"code": 3 if reverted else -32000, "message": str(error)}}
        if fault == "answer lost":
            return None
        if method in self.patch:
            return {"result": self.patch[method](_hexadecimal(response["result"]))}
        return {"error": response["error"]} if "error" in response else {"result": _hexadecimal(response["result"])}


def _hexadecimal(value: object) -> object:
    if isinstance(value, Mapping):
        return {key: _hexadecimal(each) for key, each in cast("Mapping[str, object]", value).items()}
    if isinstance(value, list | tuple):
        return [_hexadecimal(each) for each in cast("list[object]", value)]
    if isinstance(value, bytes):
        return f"0x{bytes(value).hex()}"
    return hex(value) if type(value) is int else value


@contextmanager
def local_chain() -> Generator[LocalChain]:
    chain = LocalChain()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            answer = chain.answer(asked["method"], asked["params"])
            self.send_response(503 if answer is None else answer.pop("status", 200))
            self.end_headers()
            self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **(answer or {})}).encode())

        def log_message(self, *_: Any, **__: Any) -> None: ...

    class Server(HTTPServer):
        request_queue_size = 128

        def handle_error(self, *_: Any, **__: Any) -> None: ...  # A cancelled client has closed its connection.

    with Server(("127.0.0.1", 0), Handler) as server:
        chain.url = f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield chain
        finally:
            server.shutdown()
            thread.join()


def ledger_in(folder: Path, key: Signer) -> Ledger:
    return Ledger(Folder(folder), key, witnesses={}, hear=False)


async def add_records(ledger: Ledger, count: int, text: bytes = b"honest") -> None:
    for _ in range(count):
        ledger.put(Record(at_us=1, kind=Kind.DECIDED, agent="ada", node="office", type="office.Rule"), text)
    await ledger.durable()


async def write_log(folder: Path, key: Signer, count: int, text: bytes = b"honest") -> None:
    ledger = ledger_in(folder, key)
    async with Node("memory://", agents=[ledger]):
        await add_records(ledger, count, text)
