"""The packages of the extra ``chain``. They take seconds to import, so only the constructor of `Chain` loads them."""

from __future__ import annotations

import sys

# py_ecc raises the recursion limit to 100,000 when it is imported. With that limit, deeply nested JSON crashes the
# interpreter instead of raising RecursionError.
_limit = sys.getrecursionlimit()
try:
    import aiohttp
    from coincurve import PrivateKey, PublicKey
    from eth_account import Account
    from web3 import AsyncWeb3
    from web3.exceptions import TransactionNotFound, Web3RPCError
    from web3.providers.async_base import AsyncBaseProvider, AsyncJSONBaseProvider
finally:
    sys.setrecursionlimit(_limit)

__all__ = [
    "Account",
    "AsyncBaseProvider",
    "AsyncJSONBaseProvider",
    "AsyncWeb3",
    "PrivateKey",
    "PublicKey",
    "TransactionNotFound",
    "Web3RPCError",
    "aiohttp",
]
