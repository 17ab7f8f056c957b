"""Only a trusted role can renew a statement about a user, and it can change nothing but the expiry."""

import pytest

from agentbus import Agent, Message, rpc
from agentbus._lowlevel._speakers import UserSpeaker
from agentbus.messaging._encoding._serialization import SignedUserStatement, UserStatement
from agentbus.testing import Simulation
from agentbus.users import User

ANN = User("issuer", "ann")
DAY_S = 86400


class Order(Message, package="tests.user_renewals"):
    pass


class Shop(Agent):
    @rpc(Order, Order)
    async def sell(self, order, ctx):
        self.cause = ctx._inbound.caused(0)
        return order


def changed(signed, node, **fields):
    statement = UserStatement.FromString(SignedUserStatement.FromString(signed).statement)
    statement.MergeFrom(UserStatement(**fields))
    body = statement.SerializeToString()
    return SignedUserStatement(statement=body, signature=node.bus.guard.user_signatures.sign(body)).SerializeToString()


@pytest.mark.parametrize("kind", ["genuine", "twice", "by a member", "other user", "invented", "expired"])
def test_renewal_counts_only_if_it_is_genuine(kind):
    async def scenario(sim):
        shop = Shop()
        member = await sim.node("shop", agents=[shop])
        web, operator = await sim.node("web"), await sim.node("operator")
        web.bus.users.gateways["web"] = True
        await UserSpeaker(web, ANN).request(Order(), Order, to="shop")
        await sim.skip(31 * DAY_S)
        now_s = member.bus.clock_us() / 1e6
        signed = changed(shop.cause.user, member, subject="bob") if kind == "invented" else shop.cause.user
        for _ in range(2 if kind == "twice" else 1):
            signed = (member if kind == "by a member" else operator).bus.users.renewal(signed, now_s, DAY_S)
        if kind == "other user":
            signed = changed(signed, operator, subject="bob")
        user = member.bus.users.user(signed, shop.cause.first, (now_s + (2 * DAY_S if kind == "expired" else 1)) * 1e6)
        assert (user == ANN) if kind in ("genuine", "twice") else not user

    Simulation(signed=True).run(scenario)
