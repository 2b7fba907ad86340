"""In-flight rows are restored on the current owner of their vnodes."""

from random import Random
from unittest.mock import patch

import anyio
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.checkpoint.in_flight import (
    RUN_BYTES,
    RowsInFlight,
    exchanges_in,
    in_flight_into,
    read_rows,
)
from laminar.checkpoint.participant_driver import ParticipantDriver
from laminar.errors import ConfigError
from laminar.storage.local.folder_store import FolderStore
from laminar.testing.faulty_store import FaultyStore

BATCHES = [
    pa.record_batch({"user": [f"user-{number % 7}" for number in numbers], "number": numbers})
    for numbers in (list(range(100)), [], list(range(100, 105)))
]


def batch_of(number, size):
    return pa.record_batch({"user": ["x" * size], "number": [number]})


def numbers_of(batches):
    return [number for batch in batches for number in batch["number"].to_pylist()]


def test_each_row_goes_to_one_node_in_its_order(tmp_path):
    store = FolderStore(tmp_path)
    chunks = RowsInFlight(BATCHES, []).write(store, "job/rows")
    nodes = [range(5), range(5, 16)]
    shares = [read_rows(store, [(chunks, vnodes, 16)], ["user"]) for vnodes in nodes]
    numbers = [numbers_of(share) for share in shares]
    assert all(share == sorted(share) for share in numbers)
    assert all(numbers)
    assert sorted(numbers[0] + numbers[1]) == list(range(105))


def test_empty_batches_are_not_stored(tmp_path):
    store = FolderStore(tmp_path)
    assert RowsInFlight(BATCHES[1:2], []).write(store, "job/rows") == []
    assert store.names() == []


def test_rows_that_are_still_in_flight_are_not_stored_again(tmp_path):
    store, stored = FolderStore(tmp_path), []
    small, large = [BATCHES[0].slice(n, 10) for n in range(3)], batch_of(0, RUN_BYTES)
    before = RowsInFlight([*small, large], stored).write(store, "job/1")
    assert [chunk.rows for chunk in before] == [30, 1]
    assert RowsInFlight([*small, large], stored).write(store, "job/2") == before
    after = RowsInFlight([*small[1:], large], stored).write(store, "job/3")
    assert [chunk.rows for chunk in after] == [20, 1]
    assert after[1] == before[1]
    assert store.names() == ["job/1", "job/3"]


@pytest.mark.slow
@given(st.lists(st.tuples(*[st.integers(0, 4)] * 4), min_size=1, max_size=6), st.data())
def test_each_input_stays_in_order(steps, data):
    """Two inputs whose batches are added and consumed between checkpoints."""
    store, stored, inputs, count = FaultyStore(Random(0)), [], ([], []), 0
    for checkpoint, (*added, first_consumed, second_consumed) in enumerate(steps):
        for queue, new, consumed in zip(
            inputs, added, (first_consumed, second_consumed), strict=True
        ):
            del queue[:consumed]
            for _ in range(new):
                size = data.draw(st.sampled_from((10, 700)))
                queue.append(batch_of(count, size))
                count += 1
        rows = RowsInFlight([*inputs[0], *inputs[1]], stored)
        with patch("laminar.checkpoint.in_flight.RUN_BYTES", 2000):
            chunks = rows.write(store, f"job/{checkpoint}")
        found = numbers_of(read_rows(store, [(chunks, range(4), 4)], ["user"]))
        assert len(found) == len(inputs[0]) + len(inputs[1])
        for expected in map(numbers_of, inputs):
            assert [number for number in found if number in expected] == expected


async def test_a_job_without_the_exchange_is_refused(tmp_path):
    """Its in-flight rows would be lost."""
    async with anyio.create_task_group() as tasks:
        driver = ParticipantDriver("a", 1, FolderStore(tmp_path), tasks, {}, lambda: None)
        driver.unclaimed = exchanges_in(["sums", in_flight_into("by user")])
        driver.use()
        with pytest.raises(ConfigError, match="in-flight rows for 'by user'"):
            await driver.commit()
