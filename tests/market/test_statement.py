"""The statement that `agentbus hire account` prints."""

from functools import partial

import pytest

from agentbus import Node
from agentbus.errors import EscrowRefused, StorageFailed
from agentbus.market import EscrowClient, EscrowLedger
from agentbus.market.escrow._statement import read_statement


async def test_a_statement_lists_transfers_and_holds_without_a_running_ledger(url):
    async with Node(url, name="anna", realm="town") as node:
        read, anna = partial(read_statement, node), EscrowClient(node)
        async with Node(url, name="bank", realm="town", agents=[EscrowLedger(issuer="bank")]) as bank:
            await anna.open("a", "anna")
            await EscrowClient(bank).open("b", "shop")
            assert (await read("escrow", "bank")).balance == 0
            await EscrowClient(bank).transfer("in", "bank", "anna", 1000)
            await anna.hold("first", "anna", "shop", 500, for_s=60)
            await anna.settle("paid", "first", 420)
            await anna.hold("second", "anna", "shop", 30, for_s=60)
        found = await read("escrow", "anna")
        assert [(line.kind, line.counterparty, line.amount, line.balance) for line in found.statement] == [
            ("transfer", "bank", 1000, 1000),
            ("hold", "shop", -500, 500),
            ("settle", "shop", 80, 580),
            ("hold", "shop", -30, 550),
        ]
        assert (found.balance, found.held) == (550, 30)
        assert (await read("escrow", "anna", 2)).statement == found.statement[2:]
        shop = await read("escrow", "shop")
        assert (shop.owner, shop.balance, shop.held, len(shop.statement)) == ("bank", 420, 0, 1)
        for name in ("nobody", "*"):
            with pytest.raises(EscrowRefused):
                await read("escrow", name)
        with pytest.raises(StorageFailed, match="missing"):
            await read("other", "anna")
