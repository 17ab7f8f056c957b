import pytest

from .local_chain import local_chain


@pytest.fixture(scope="package")
def shared_chain():
    with local_chain() as chain:
        yield chain


@pytest.fixture
def evm(shared_chain):
    shared_chain.reset()
    return shared_chain
