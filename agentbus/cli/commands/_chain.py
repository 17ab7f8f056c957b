"""Deploy the smart contracts of agentbus on an Ethereum-compatible (EVM) blockchain, and reclaim unspent coins.

'deploy anchor' and 'deploy tabs' each deploy one contract, and print its address. An anchor contract stores the Merkle
root of an audit log, and accepts new roots only from the key that deployed it. A tabs contract holds tabs, which are
payment channels in which a buyer locks coins to pay a seller.

'reclaim ADDRESS' finds the tabs that were opened with your --key in the contract at ADDRESS. It takes back the coins
that remain in expired tabs, and lists the tabs that are still locked.

No broker is needed.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from dataclasses import asdict
from datetime import UTC, datetime

from agentbus.chain import Chain, reclaim

from .. import _output as output
from .._common_options import count, seconds
from .._error_output import UsageError

LAST_DATE = 253_402_300_799
"""The last second of the year 9999."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("what", choices=["deploy", "reclaim"], help="the subcommand")
    parser.add_argument(
        "contract",
        metavar="CONTRACT",
        help="with deploy: 'anchor' or 'tabs'; with reclaim: the address of a tabs contract",
    )
    parser.add_argument("--rpc", required=True, metavar="URL", help="the chain's JSON-RPC endpoint")
    parser.add_argument(
        "--key", required=True, metavar="FILE", help="a file with the private key, as 64 hexadecimal digits"
    )
    parser.add_argument("--chain-id", type=count, metavar="N", help="fail unless the blockchain has this chain ID")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=120.0,
        metavar="TIME",
        help="how long to wait for a transaction (default: 2m)",
    )


def execute(arguments: Namespace) -> int:
    if arguments.what == "deploy" and arguments.contract not in ("anchor", "tabs"):
        raise UsageError(f"there is no contract {arguments.contract!r}. Deploy anchor or tabs")
    chain = Chain(arguments.rpc, key=arguments.key, chain_id=arguments.chain_id, timeout_s=arguments.timeout)
    asyncio.run((_deploy if arguments.what == "deploy" else _reclaim)(chain, arguments))
    return 0


async def _deploy(chain: Chain, arguments: Namespace) -> None:
    chain_id = await chain.id()
    address = await chain.deploy(arguments.contract)
    if arguments.json:
        output.record({"contract": arguments.contract, "address": address, "chain_id": chain_id})
    else:
        output.line(address)


async def _reclaim(chain: Chain, arguments: Namespace) -> None:
    tabs = await reclaim(chain, arguments.contract)
    for tab in tabs:
        if arguments.json:
            output.record(asdict(tab))
        elif tab.returned:
            output.line(f"took back {tab.wei} wei from a tab with {tab.seller}")
        else:
            expiry = datetime.fromtimestamp(min(tab.expiry, LAST_DATE), UTC)
            output.line(f"{tab.wei} wei in a tab with {tab.seller} are locked until {expiry:%Y-%m-%d %H:%M:%S} UTC")
    if not tabs:
        output.note(f"{chain.address} has no coins in this contract")
