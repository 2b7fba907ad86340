from hypothesis import given
from hypothesis import strategies as st

from laminar.batch.request.sizing import MEMORY_LIMIT_BYTES_MIN, PEER_BYTES_MIN, SHUFFLE_WORKERS_MAX
from laminar.config import WORKERS_MAX
from laminar.io.memory_budget import (
    BATCH_ROWS_MAX,
    FIXED_PART_BYTES,
    FOOTERS_BYTES_MIN,
    MIB,
    PAGES_BYTES_MIN,
    READING_BATCHES,
    ReaderNeeds,
    beyond_pages,
    divide,
    readers_max,
)
from laminar.repartition.worker.process import shuffle_config


@given(st.integers(MEMORY_LIMIT_BYTES_MIN, 1 << 40), st.integers(1, 32), st.integers(0, 1 << 38))
def test_the_budget_fits_the_limit_for_any_input(limit, workers, unit_bytes):
    """``unit_bytes`` is what the format must hold in memory at once; planning bounds it."""
    limit += beyond_pages(unit_bytes)
    budget = divide(limit, workers, unit_bytes, partitions=4 * workers)
    reading = READING_BATCHES * budget.batch_bytes
    fabric = (2 * (workers - 1) + 1) * budget.window_bytes
    held = 2 * budget.holding_bytes
    assert budget.pages_bytes >= unit_bytes
    assert reading + fabric + held + budget.pages_bytes <= limit + PAGES_BYTES_MIN
    assert budget.footers_bytes <= max(FOOTERS_BYTES_MIN, limit // 64)
    # The process itself takes up to 150 MiB.
    assert PAGES_BYTES_MIN + FOOTERS_BYTES_MIN + 150 * MIB <= FIXED_PART_BYTES


SIZES = st.integers(0, 1 << 28)


@given(st.integers(MEMORY_LIMIT_BYTES_MIN, 1 << 34), SIZES, SIZES, SIZES, st.integers(1, 256))
def test_several_readers_take_no_more_memory_than_one(limit, unit_bytes, pages, prefetch, threads):
    limit, needs = limit + beyond_pages(unit_bytes), ReaderNeeds(pages, prefetch)
    readers = min(threads, readers_max(limit, unit_bytes, needs))
    one, each = (divide(limit, 2, unit_bytes, 1, 64, count, needs) for count in (1, readers))

    def total(budget):
        return READING_BATCHES * budget.batch_bytes + budget.ahead_bytes + budget.pages_bytes

    assert readers * total(each) <= total(one)
    assert each.pages_bytes >= max(unit_bytes, min(pages, one.pages_bytes))
    assert each.ahead_bytes >= (prefetch if prefetch <= one.ahead_bytes - 10 * MIB else 0)
    assert each.batch_bytes >= MIB


@given(st.integers(MEMORY_LIMIT_BYTES_MIN, 1 << 40), st.integers(1, WORKERS_MAX))
def test_frames_fit_the_window_and_batches_have_a_minimum_size(limit, workers):
    budget = divide(limit, workers)
    assert (
        0
        < budget.frame_bytes * (2 if budget.window_bytes < 128 << 10 else 4)
        <= budget.window_bytes
    )
    assert budget.batch_bytes >= 2 * MIB


@given(st.integers(1, SHUFFLE_WORKERS_MAX), st.integers(0, 1 << 34))
def test_the_windows_of_many_workers_fit_and_can_be_configured(workers, more):
    """A frame limit below the size to which senders coalesce is refused."""
    limit = max(MEMORY_LIMIT_BYTES_MIN, workers * PEER_BYTES_MIN) + more
    config = shuffle_config("00" * 16, divide(limit, workers))
    assert (2 * (workers - 1) + 1) * config.window_bytes <= limit // 8
    assert workers <= config.peers_max


@given(st.floats(0, 1e9))
def test_rows_per_batch_follow_the_row_size(row_bytes):
    budget = divide(512 * MIB, 2)
    rows = budget.batch_rows(row_bytes)
    assert rows == 1 or rows * row_bytes <= budget.batch_bytes
    assert rows == BATCH_ROWS_MAX or (rows + 1) * row_bytes >= budget.batch_bytes
