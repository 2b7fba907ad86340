import threading

import pyarrow as pa
import pytest

from laminar.flow.connectors.sources import Backlog
from laminar.flow.operators.grouping import BATCH_BYTES_MAX
from laminar.flow.runtime.read_ahead import ROWS_MAX, ReadAhead


def item(split, at, *numbers):
    return split, at, pa.record_batch({"n": pa.array(numbers, pa.int64())})


def drain(ahead):
    """The remaining items, each as its split, position and row count."""
    return [(split, at, len(batch)) for split, at, batch in filter(None, ahead)]


def prefetched(items, **options):
    """A ``ReadAhead`` that has already read all items."""
    ahead = ReadAhead(iter(items), **options)
    with ahead._changed:
        ahead._changed.wait_for(lambda: ahead._ended)
    return ahead


def test_small_batches_of_one_split_are_merged():
    items = [item("a", 1, 1), item("a", 2, 2, 3), item("b", 1, 4), item("a", 3, 5)]
    assert drain(prefetched(items)) == [("a", 2, 3), ("b", 1, 1), ("a", 3, 1)]


def test_interleaved_splits_of_an_unordered_source_are_merged_but_not_past_a_new_split():
    splits = [*"ab" * 50, "new", "a", "new", "a"]
    ahead = prefetched([item(split, at, at) for at, split in enumerate(splits)], ordered=False)
    assert [(split, at, batch["n"].to_pylist()) for split, at, batch in ahead] == [
        ("a", 0, [0]),
        ("b", 99, [*range(1, 100, 2)]),
        ("a", 98, [*range(2, 100, 2)]),
        ("new", 102, [100, 102]),
        ("a", 103, [101, 103]),
    ]


def test_a_merged_batch_has_the_backlog_flag_of_its_last_part():
    items = [Backlog(*item("a", 1, 1)), item("a", 1), item("b", 1, 2), Backlog(*item("b", 2, 3))]
    assert [isinstance(it, Backlog) for it in prefetched(items)] == [False, True]


def test_batches_with_different_columns_are_not_merged():
    other = ("a", 2, pa.record_batch({"m": [1]}))
    assert drain(prefetched([item("a", 1, 1), other])) == [("a", 1, 1), ("a", 2, 1)]


@pytest.mark.parametrize("is_wide", [False, True])
def test_read_ahead_is_bounded(is_wide):
    read = []
    batch = pa.record_batch({"n": [bytes(BATCH_BYTES_MAX)] if is_wide else range(ROWS_MAX)})

    def source():
        for number in range(5):
            read.append(number)
            yield "a", number, batch

    ahead = ReadAhead(source())
    next(filter(None, ahead))
    assert len(read) <= 2
    assert [at for _, at, _ in drain(ahead)] == [1, 2, 3, 4]


def test_a_slow_source_does_not_block_the_reader_and_is_closed():
    started, closed, resume = threading.Event(), threading.Event(), threading.Event()

    def source():
        try:
            started.set()
            resume.wait()
            yield item("a", 1, 1)
            yield item("a", 2, 1)
        finally:
            closed.set()

    ahead = ReadAhead(source())
    started.wait()
    assert next(ahead) is None
    ahead.close()
    resume.set()
    assert closed.wait(10)


def test_an_error_is_raised_after_the_preceding_rows():
    def source():
        yield item("a", 1, 1)
        raise ValueError("no more")

    ahead = ReadAhead(source())
    assert next(filter(None, ahead))[:2] == ("a", 1)
    with pytest.raises(ValueError, match="no more"):
        list(ahead)
