import pytest

from agentbus.chain import Chain
from harness.local_chain import local_chain


@pytest.fixture(scope="package")
def shared_chain():
    with local_chain() as chain:
        yield chain


@pytest.fixture
async def evm(shared_chain):
    shared_chain.away = False
    await Chain(shared_chain.url).id()  # Requests are served in order, so none of an earlier test is left.
    shared_chain.reset()
    return shared_chain
