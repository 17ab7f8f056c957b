"""JSON-RPC requests to a chain through web3.py, with time limits and the errors of agentbus."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, cast
from urllib.parse import urlsplit

from .._concurrency._backoff import backoff_s
from ..errors import AgentBusError, ChainFailed, ChainUnavailable, ConfigurationError
from ._libraries import AsyncBaseProvider, AsyncJSONBaseProvider, AsyncWeb3, TransactionNotFound, Web3RPCError, aiohttp

REQUEST_S = 20.0
"""The time limit of one request."""
LIMIT_EXCEEDED = -32005
"""The error code of a rate limit (EIP-1474)."""
RATE_RETRIES = 5
"""How often a request is repeated after it has met a rate limit. The pauses take eight seconds in all."""


class JsonRpc:
    """An endpoint.

    Attributes:
        web3: Creates the requests. Await each of them through `ask`.
        name: The endpoint's name for messages. It omits the URL's path and password, which often hold an API key.
    """

    def __init__(self, endpoint: object) -> None:
        if isinstance(endpoint, AsyncBaseProvider):
            provider, self.name = endpoint, type(endpoint).__name__
        else:
            self.name = _host(endpoint)
            provider = _HttpProvider(str(endpoint), self.name)
        provider.global_ccip_read_enabled = False  # A contract must not make this process fetch URLs.
        self.web3: Any = AsyncWeb3(provider, middleware=[])

    async def ask[T](self, request: Awaitable[T]) -> T:
        """Await a request. Raises `ChainUnavailable` without an answer, and `ChainFailed` for a refusal."""
        try:
            async with asyncio.timeout(REQUEST_S):
                return await request
        except AgentBusError:
            raise
        except OSError as error:
            why = str(error) or f"no answer within {REQUEST_S:g} s"
            raise _unavailable(self.name, why) from None
        except Web3RPCError as error:
            details: Any = (error.rpc_response or {}).get("error")
            fields = cast("dict[str, Any]", details) if isinstance(details, dict) else {}
            why = fields.get("message", error.message)
            if fields.get("code") == LIMIT_EXCEEDED:
                raise _unavailable(self.name, why) from error
            raise ChainFailed(f"the chain at {self.name} refused a request: {why}") from error
        except Exception as error:  # Each provider has its own classes for a reverted call.
            why = getattr(error, "message", None) or error
            raise ChainFailed(f"the chain at {self.name} refused a request: {why}") from error

    async def find[T](self, request: Awaitable[T]) -> T | None:
        """Await a request for a transaction or its receipt. Returns None if the chain does not have it."""

        async def found() -> T | None:
            try:
                return await request
            except TransactionNotFound:
                return None

        return await self.ask(found())


class _RateLimited(ChainUnavailable):
    def __init__(self, name: str) -> None:
        super().__init__(f"the chain at {name} limits the rate of requests. Try again later, or use another endpoint")


class _HttpProvider(AsyncJSONBaseProvider):
    """Uses one connection for each request, so that a `Chain` belongs to no event loop and needs no closing."""

    def __init__(self, url: str, name: str) -> None:
        super().__init__()
        self._url = url
        self._name = name

    async def make_request(self, method: Any, params: Any) -> Any:
        for step in range(RATE_RETRIES):
            with suppress(_RateLimited):
                return await self._post(method, params)
            await asyncio.sleep(backoff_s(step, 0.25))
        return await self._post(method, params)

    async def _post(self, method: Any, params: Any) -> Any:
        body, headers = self.encode_rpc_request(method, params), {"Content-Type": "application/json"}
        try:
            async with aiohttp.ClientSession() as session, session.post(self._url, data=body, headers=headers) as reply:
                status, content = reply.status, await reply.read()
        except aiohttp.ClientError as error:  # The text of some of these errors includes the URL.
            why = str(error) if isinstance(error, aiohttp.ClientConnectorError) else type(error).__name__
            raise _unavailable(self._name, why) from None
        if status == 429:
            raise _RateLimited(self._name)
        if status >= 500:
            raise _unavailable(self._name, f"HTTP status {status}")
        try:
            response: Any = self.decode_rpc_response(content)
        except ValueError, RecursionError:
            response = None
        if not isinstance(response, dict) or "jsonrpc" not in response:
            raise _unavailable(self._name, f"the answer, with HTTP status {status}, is not JSON-RPC")
        result, error = (cast("dict[str, Any]", response).get(name) for name in ("result", "error"))
        # In a search for events, the same code may mean that the range is too large.
        code = cast("dict[str, Any]", error).get("code") if isinstance(error, dict) else None
        if code == LIMIT_EXCEEDED and method != "eth_getLogs":
            raise _RateLimited(self._name)
        if isinstance(result, dict):  # Proof-of-authority chains put signatures here, and web3.py refuses their length.
            cast("dict[str, Any]", result).pop("extraData", None)
        return cast("Any", response)


def _unavailable(name: str, why: str) -> ChainUnavailable:
    return ChainUnavailable(
        f"the chain at {name} is unavailable ({why}). Check the URL, and that the chain's node is running"
    )


def _host(url: object) -> str:
    try:
        parts = urlsplit(url if isinstance(url, str) else "")
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    except ValueError:
        pass
    raise ConfigurationError(
        "the chain's endpoint is not an HTTP URL or an asynchronous provider of web3.py. Write it as http://HOST:PORT"
    )
