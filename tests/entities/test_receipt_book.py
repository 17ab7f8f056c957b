"""The layout of receipts, compared with a dictionary through takeovers and expiry."""

from collections import defaultdict
from math import inf
from random import Random

import pytest

from agentbus.entities._codec import ReceiptDirectory, decode_receipts
from agentbus.entities._machine import BatchRoom, Partition
from agentbus.entities._model import ABSENT, RECEIPT_WRITES, Receipt
from agentbus.entities._receipt_book import PageLimits, ReceiptBook, directory_key
from agentbus.storage import Delete


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_book_finds_each_receipt_for_its_retention_and_reads_nothing_otherwise(seed):
    rng = Random(seed)
    limits = PageLimits(keep_s=320.0, page_bytes=200, block_bytes=1500)
    bucket = {}
    written = []
    declarations = [b"", b"old", b"new"]
    now_s = 1000.0

    def read(key):
        value, expires_s = bucket.get(key, (b"", inf))
        return value if now_s < expires_s else b""

    book = ReceiptBook(0, ReceiptDirectory())
    for _ in range(300):
        receipts = [
            Receipt(rng.randbytes(16), reply=rng.randbytes(rng.randrange(40)), declaration=rng.choice(declarations))
            for _ in range(rng.randint(1, 5))
        ]
        book.add(receipts)
        writes = book.changes(receipts, now_s, limits)
        assert len({each.key for each in writes}) == len(writes) <= RECEIPT_WRITES
        assert book.locate(receipts[0].digest, now_s) == receipts[0]
        bucket |= {each.key: (each.value, now_s + (each.ttl_s or inf)) for each in writes}
        book.committed(receipts)
        written += [(each, now_s) for each in receipts]
        now_s += rng.choices([0.1, 20, 400], [80, 19, 1])[0]
        if rng.random() < 0.1:
            book = ReceiptBook(0, ReceiptDirectory.FromString(read(directory_key(0))))
            book.load({key: read(key) for key in book.keys_to_load()})
        assert book.locate(rng.randbytes(16), now_s) == []
        for receipt, at_s in rng.choices(written[-400:], k=10):
            pages = book.locate(receipt.digest, now_s)
            if now_s < at_s + 320:
                assert len(pages) == 1
                assert receipt in decode_receipts(read(pages[0]))
            elif now_s > at_s + 330:
                assert pages == []


@pytest.mark.parametrize("seed", range(4))
def test_book_of_events_deletes_exactly_its_expired_entries_through_takeovers(seed):
    rng = Random(seed)
    key = directory_key(0, of_events=True)
    bucket = defaultdict(bytes)
    written = []
    book = ReceiptBook(0, ReceiptDirectory(), of_events=True)

    def commit(writes):
        for write in writes:
            assert isinstance(write, Delete) or write.ttl_s is None
            bucket[write.key] = b"" if isinstance(write, Delete) else write.value

    for now_s in range(0, 2000, 7):
        finished_s = now_s - now_s % 700
        written.append((Receipt(rng.randbytes(16), reply=rng.randbytes(rng.randrange(200))), now_s))
        book.expire(finished_s)
        commit([*book.deletions(3, 320.0), *book.changes([written[-1][0]], now_s, PageLimits(320.0, 200, 1500))])
        if rng.random() < 0.2:
            book = ReceiptBook(0, ReceiptDirectory.FromString(bucket[key]), of_events=True)
            book.load(bucket)
        for receipt, at_s in rng.choices(written, k=5):
            pages = book.locate(receipt.digest, now_s)
            if finished_s < at_s + 320:
                assert receipt in decode_receipts(bucket[pages[0]])
            elif finished_s > at_s + 330:
                assert pages == []
    book.expire(inf)
    while book.has_expired_entries:
        commit(book.deletions(3, 320.0))
    assert [name for name, value in bucket.items() if value] == [key]


def test_receipts_of_a_page_share_their_declaration_also_after_a_takeover():
    def page_size(declaration):
        directory, bucket = ReceiptDirectory(), defaultdict(bytes)
        for number in range(20):
            book = ReceiptBook(0, directory)
            book.load(bucket)
            receipt = Receipt(bytes([number]) * 16, reply=b"reply", declaration=declaration)
            bucket |= {each.key: each.value for each in book.changes([receipt], 0.0, PageLimits(30.0, 2048, 4096))}
        assert decode_receipts(bucket["receipts.0.page.0"])[-1] == receipt
        return len(bucket["receipts.0.page.0"])

    assert page_size(bytes(100)) - page_size(b"") == 102 + 2 * 20


def test_newest_receipt_with_a_digest_is_found_first():
    book = ReceiptBook(0, ReceiptDirectory())
    older, newer = (Receipt(bytes(16), content) for content in (b"older", b"newer"))
    book.add([older, newer])
    pages = []
    for receipt in (older, newer):
        assert book.locate(receipt.digest, 0.0) is newer
        pages += [each.key for each in book.changes([receipt], 0.0, PageLimits(30.0, 1, 1500)) if ".page." in each.key]
        book.committed([receipt])
    assert book.locate(newer.digest, 0.0) == pages[::-1]


def test_commit_takes_only_the_receipts_that_fit_into_one_page_and_counts_their_writes():
    partition = Partition(0)
    lane = partition.lane("k")
    lane.set_entry(ABSENT)
    for size in (900, 400, 400, 400):
        lane.add_outcome(receipts=[Receipt(bytes(16), reply=bytes(size))])
    rooms = [BatchRoom(100, inline_bytes=1000) for _ in range(3)]
    assert [len(partition.take_outcomes(room)) for room in rooms] == [1, 2, 1]
    assert {room.writes for room in rooms} == {100 - 2 * RECEIPT_WRITES}


def test_only_the_first_outcome_of_a_commit_may_exceed_the_room_with_its_receipts():
    lane = Partition(0).lane("k")
    lane.set_entry(ABSENT)
    lane.add_outcome(receipts=[Receipt(bytes(16))] * 100)
    room = BatchRoom(10, inline_bytes=1000)
    assert lane.partition.take_outcomes(room, is_first=False) == []
    assert len(lane.partition.take_outcomes(room)) == 1
    assert room.writes <= 10 - 4 * RECEIPT_WRITES


@pytest.mark.parametrize(("first_s", "keep_s"), [(1e6, 30.0), (0.0, 1e6)])
def test_block_that_lasts_too_long_neither_takes_nor_holds_up_later_receipts(first_s, keep_s):
    directory = ReceiptDirectory()
    book = ReceiptBook(0, directory)
    receipts = [Receipt(bytes([number]) * 16) for number in range(6)]
    book.changes(receipts[:1], first_s, PageLimits(keep_s, 200, 1500))
    for number, receipt in enumerate(receipts[1:]):
        writes = book.changes([receipt], 100.0 * number, PageLimits(30.0, 200, 1500))
        assert [each.ttl_s for each in writes if ".page." in each.key] == [31]
    assert [len(book.locate(each.digest, 401.0)) for each in receipts] == [1, 0, 0, 0, 0, 1]
    assert len(directory.blocks) == 2
