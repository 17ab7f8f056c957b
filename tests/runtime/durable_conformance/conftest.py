import pytest

from .shop import KINDS


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param
