"""A partial settlement of a disputable hold leaves the rest held."""

import pytest

from agentbus import Node
from agentbus.errors import EscrowRefused
from agentbus.market import EscrowClient, EscrowLedger, Reason, audit
from agentbus.market.escrow import HoldState, Resolve


@pytest.mark.parametrize(
    ("ending", "balances", "state"),
    [
        ("dispute", (100, 400), HoldState.RESOLVED),
        ("accept", (499, 1), HoldState.SETTLED),
        ("expire", (499, 1), HoldState.SETTLED),
        ("settle", (0, 500), HoldState.SETTLED),
    ],
)
async def test_the_rest_of_a_disputable_hold_stays_held(url, ending, balances, state):
    now = [1000.0]
    async with (
        Node(url, name="bank", agents={"ledger": EscrowLedger(issuer="bank", clock=lambda: now[0])}) as bank,
        Node(url, name="buyer") as buyer_node,
        Node(url, name="seller") as seller_node,
    ):
        judge, buyer, seller = map(EscrowClient, (bank, buyer_node, seller_node))
        await buyer.open("b", "buyer")
        await seller.open("s", "seller")
        await judge.transfer("in", "bank", "buyer", 500)
        with pytest.raises(EscrowRefused, match="arbiter="):
            await buyer.hold("job", "buyer", "seller", 500, for_s=60, disputable=True)
        await buyer.hold("job", "buyer", "seller", 500, for_s=60, arbiter="bank")
        await buyer.settle("one", "job", 1)
        held = await seller.held("job")
        assert (held.state, held.paid, held.balance) == (HoldState.OPEN, 1, 499)
        assert (await audit(bank.transport)).sound
        for call, reason in (
            (buyer.refund("early", "job"), Reason.NOT_EXPIRED),
            (buyer.settle("much", "job", 500), Reason.TOO_LARGE),
        ):
            with pytest.raises(EscrowRefused) as refused:
                await call
            assert refused.value.reason == reason

        if ending == "dispute":
            await seller.dispute("no", "job")
            await judge.resolve("end", "job", 399)
        elif ending == "accept":
            await seller.accept("end", "job")
        elif ending == "expire":
            now[0] += 60
            await buyer.refund("end", "job")
        else:
            await buyer.settle("end", "job", 499)
        held = await seller.held("job")
        assert (await buyer.balance("buyer"), await buyer.balance("seller")) == balances
        assert (held.state, held.paid, held.balance) == (state, balances[1], 0)
        assert (await audit(bank.transport)).sound


async def test_a_ruling_can_include_a_low_settlement_and_an_ordinary_hold_can_be_repeated(url):
    async with (
        Node(url, name="bank", agents={"ledger": EscrowLedger(issuer="bank")}) as bank,
        Node(url, name="seller") as seller_node,
    ):
        buyer, seller = EscrowClient(bank), EscrowClient(seller_node)
        await seller.open("s", "seller")
        await buyer.hold("job", "bank", "seller", 500, for_s=60, arbiter="bank")
        await buyer.settle("low", "job", 100)
        await seller.dispute("no", "job")
        await buyer.do("end", Resolve(hold="job", amount=450, includes_paid=True))
        assert await seller.balance("seller") == 450

        stored = await buyer.hold("plain", "bank", "seller", 5, for_s=60, arbiter="bank", disputable=False)
        assert await buyer.hold("plain", "bank", "seller", 5, for_s=60, arbiter="bank") == stored
        assert (await audit(bank.transport)).sound
