import pytest

from .shop import KINDS

MAIN_KINDS = ("ordinary", "singleton", "entity")


@pytest.fixture(
    params=[
        kind if kind in MAIN_KINDS else pytest.param(kind, marks=[pytest.mark.slow, pytest.mark.extended])
        for kind in KINDS
    ]
)
def kind(request):
    return request.param
