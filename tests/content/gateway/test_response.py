"""An answer of the gateway while the store is collected."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from agentbus.content.gateway._path_resolution import PublicBlocks
from agentbus.content.gateway._request_parsing import read_request
from agentbus.content.gateway._response import PIECE, answer

from .shelf import add, file, open_store


def test_a_collection_spares_content_until_its_answer_is_closed(tmp_path: Path) -> None:
    with closing(open_store(tmp_path)) as store:
        root = add(store, file(*(letter * PIECE for letter in (b"a", b"b", b"c"))))
        store.unpin(root, "default")
        with closing(answer(PublicBlocks(store, "default"), read_request(f"/ipfs/{root}?format=car"))) as found:
            next(found.body)
            store.collect()
            assert next(found.body).endswith(b"b" * PIECE)
        store.collect()
        assert store.get(root) is None
