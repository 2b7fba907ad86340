from hypothesis import given
from hypothesis import strategies as st

from laminar.batch.request.sizing import PARTITIONS_MAX
from laminar.batch.scheduling.task_sizes import split_by_size, task_count

MIB = 1 << 20


@given(st.integers(0, 1 << 42), st.integers(MIB, 1024 * MIB), st.integers(1, 1000))
def test_tasks_are_neither_too_large_nor_needlessly_small(size, bytes_max, cores):
    count = task_count(size, bytes_max, cores, MIB)
    assert 1 <= count <= PARTITIONS_MAX
    assert size / count <= bytes_max or count == PARTITIONS_MAX
    assert count == 1 or size / count >= min(MIB, bytes_max / 2)


def test_bytes_decide_the_number_of_tasks():
    assert [task_count(6400 * MIB, 100 * MIB, cores, MIB) for cores in (1, 8, 64)] == [64] * 3
    assert [task_count(MIB, 100 * MIB, cores, MIB) for cores in (1, 8, 64)] == [1] * 3
    assert task_count(900 * MIB, 100 * MIB, 8, MIB) == 16  # not one task after the other eight


@given(st.lists(st.integers(0, 1000)), st.integers(1, 20))
def test_runs_cover_every_piece_once_and_are_balanced(sizes, count):
    runs = split_by_size(sizes, count)
    assert [piece for run in runs for piece in run] == list(range(len(sizes)))
    assert 1 <= len(runs) <= count
    largest = max(sum(sizes[piece] for piece in run) for run in runs)
    assert largest <= sum(sizes) / count + max(sizes, default=0)
