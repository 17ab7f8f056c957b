"""The history of the declarations that have started."""

from agentbus.storage._declarations import Declaration, decode_history, encode_history, with_started
from agentbus.storage._declarations._model import MAX_DECLARATIONS


def test_history_is_bounded():
    releases = [Declaration(kind="entity", version=1, fields=bytes([n])) for n in range(MAX_DECLARATIONS + 1)]
    history = ()
    for each in releases:
        history = decode_history(encode_history(with_started(with_started(history, each), each)))
    assert history == tuple(releases[1:])
