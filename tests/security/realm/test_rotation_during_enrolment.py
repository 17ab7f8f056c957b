"""The operator rotates a signing key between an enroller's decision and its reply."""

import time

import pytest

from agentbus import Node
from agentbus.errors import Busy
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security._enrolment_renewal import join, renewed
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Wanted
from agentbus.security.realm._operator_folder import ENROLLER, join_key


class InterruptedEnroller(Enroller):
    """Calls `interruption` once, after the next decision."""

    interruption = None

    def _decide(self, *arguments):
        result = super()._decide(*arguments)
        if self.interruption:
            self.interruption()
            self.interruption = None
        return result


@pytest.fixture
async def enroller(world):
    agent = InterruptedEnroller(world.realm.enroller)
    async with Node(identity=Identity(Credentials.load(world.realm.enroller / ENROLLER)), agents={"enroller": agent}):
        yield agent


@pytest.fixture(params=["join", "renewal"])
async def enroll(request, world):
    """A function that requests credentials, each time for the same key."""
    joiner, member, pair = Credentials.load(world.realm.joiner), world.credentials("member"), KeyPair.create()
    wanted, secret = Wanted(key=pair.key, node="newcomer", role="agent"), join_key(world.realm.enroller)
    async with Node(identity=Identity(joiner)) as node:
        if request.param == "join":
            yield lambda: join(node, joiner, pair, wanted, secret, time.time())
        else:
            yield lambda: renewed(node, member, time.time())


async def test_reply_is_signed_by_the_key_that_issued_the_credentials(world, enroller, enroll):
    enroller.interruption = lambda: world.realm.rotate("agent", int(time.time()))
    during, after = await enroll(), await enroll()
    assert [after.enrolled.issuer, during.enrolled.issuer] == [*world.realm.public.keys_of("agent")]
    assert during.realm == world.realm.public


@pytest.mark.parametrize("enroll", ["join"], indirect=True)
async def test_newcomer_can_retry_if_the_issuing_key_was_revoked(world, enroller, enroll):
    enroller.interruption = lambda: world.realm.rotate("agent", int(time.time()), keep=False)
    with pytest.raises(Busy, match="was replaced during the request"):
        await enroll()
    assert [(await enroll()).enrolled.issuer] == [*world.realm.public.keys_of("agent")]
