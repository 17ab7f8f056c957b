"""The packages of the extra ``chain``. They take seconds to import, so only the constructor of `Chain` loads them."""

from __future__ import annotations

import sys

# py_ecc raises the recursion limit to 100,000 when it is imported. With that limit, deeply nested JSON crashes the
# interpreter instead of raising RecursionError.
_limit = sys.getrecursionlimit()
try:
    import aiohttp
    from eth_account import Account
    from eth_keys.datatypes import PrivateKey, Signature
    from eth_keys.exceptions import BadSignature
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
    "BadSignature",
    "PrivateKey",
    "Signature",
    "TransactionNotFound",
    "Web3RPCError",
    "aiohttp",
]
