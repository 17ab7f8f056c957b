"""Deploy the smart contracts of agentbus on an Ethereum-compatible (EVM) blockchain, and collect or reclaim coins.

'deploy' prints the new contract's address. An anchor contract stores the Merkle root of an audit log, and accepts new
roots only from the key that deployed it. A tabs contract holds tabs, which are payment channels in which a buyer locks
coins to pay a seller.

'reclaim ADDRESS' takes back the coins in the expired tabs that your --key opened, and lists the tabs that are still
locked.

'tabs ADDRESS' lists the open tabs of the seller with your --key, the earliest expiry first. DUE is what the buyer has
signed and the seller has not collected. After the expiry, the buyer can take these coins back. Amounts are in wei.

'collect ADDRESS' settles these tabs while the seller is stopped. It collects what is due and returns the other coins,
so a buyer can no longer pay for work that it has not signed yet. Tabs that a running seller is using stay open. The
exit status is 1 if a tab could not be read or settled.

No broker is needed.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from dataclasses import asdict
from datetime import UTC, datetime

from agentbus._concurrency._interrupts import run_async
from agentbus.chain import Chain, reclaim
from agentbus.chain._open_tabs import SellerTabs

from .. import _output as output
from .._common_options import count, seconds
from .._error_output import UsageError

LAST_DATE = 253_402_300_799
"""The last second of the year 9999."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("what", choices=["deploy", "reclaim", "tabs", "collect"], help="the subcommand")
    parser.add_argument(
        "contract",
        metavar="CONTRACT",
        help="with deploy: 'anchor' or 'tabs'; otherwise: the address of a tabs contract",
    )
    parser.add_argument("--rpc", required=True, metavar="URL", help="the chain's JSON-RPC endpoint")
    parser.add_argument(
        "--key", required=True, metavar="FILE", help="a file with the private key, as 64 hexadecimal digits"
    )
    parser.add_argument(
        "--folder", metavar="DIR", help="with tabs and collect: the seller's folder (default: the key file plus .tabs)"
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
    for_seller = arguments.what in ("tabs", "collect")
    if arguments.folder is not None and not for_seller:
        raise UsageError(f"{arguments.what} does not use a folder. Omit --folder")
    chain = Chain(arguments.rpc, key=arguments.key, chain_id=arguments.chain_id, timeout_s=arguments.timeout)
    if for_seller:
        return run_async((_tabs if arguments.what == "tabs" else _collect)(chain, arguments))
    run_async((_deploy if arguments.what == "deploy" else _reclaim)(chain, arguments))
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
            output.line(f"{tab.wei} wei in a tab with {tab.seller} are locked until {_date(tab.expiry)}")
    if not tabs:
        output.note(f"{chain.address} has no coins in this contract")


async def _tabs(chain: Chain, arguments: Namespace) -> int:
    tabs, problems = await (await SellerTabs.open(chain, arguments.contract, arguments.folder)).read()
    if arguments.json:
        for tab in tabs:
            output.record(asdict(tab))
    elif tabs:
        rows = [
            [
                tab.tab[:12],
                tab.buyer or tab.payer,
                str(tab.due),
                str(tab.locked),
                _date(tab.expiry) + " (expired)" * tab.expired,
            ]
            for tab in tabs
        ]
        output.table(("TAB", "BUYER", "DUE", "LOCKED", "EXPIRY"), rows, ("DUE", "LOCKED"))
    return _conclude(chain, problems, found=bool(tabs))


async def _collect(chain: Chain, arguments: Namespace) -> int:
    seller = await SellerTabs.open(chain, arguments.contract, arguments.folder)
    tabs, problems = await seller.read()
    async for tab, outcome in seller.collect(tabs):
        which = f"tab {tab.tab[:12]} of {tab.buyer or tab.payer}"
        if isinstance(outcome, Exception):
            problems.append(f"{which} was not settled: {outcome}")
        elif arguments.json:
            output.record({**asdict(tab), "collected": outcome or 0, "in_use": outcome is None})
        elif outcome is None:
            output.line(f"{which} stays open, because a running seller is using it")
        else:
            output.line(f"collected {outcome} wei from {which}")
    return _conclude(chain, problems, found=bool(tabs))


def _conclude(chain: Chain, problems: list[str], *, found: bool) -> int:
    for problem in problems:
        output.note(problem)
    if not found and not problems:
        output.note(f"{chain.address} has no open tabs in this contract")
    return 1 if problems else 0


def _date(time_s: int) -> str:
    return f"{datetime.fromtimestamp(min(time_s, LAST_DATE), UTC):%Y-%m-%d %H:%M:%S} UTC"
