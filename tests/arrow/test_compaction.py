"""Slices are detached from their parents' buffers, both for sending and for keeping."""

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from laminar.arrow.compaction import (
    PINNED_TIMES_MAX,
    SLACK_BYTES,
    columns_to_trim,
    may_need_trimming,
    trim,
    unpin,
)
from laminar.partition.gather import no_rows
from tests.strategies import EXTENSIONS, FLAT, TYPES, Labelled, schemas, windows

ROWS = 20_000
WORDS = pa.array([f"{number:050}" for number in range(ROWS)])
ONES = pa.array([1] * ROWS, pa.int32())
PLACES = pa.array(range(ROWS), pa.int32())
LIST_VIEWS = pa.ListViewArray.from_arrays(PLACES, ONES, WORDS)
UNION = pa.UnionArray.from_dense(pa.array(np.zeros(ROWS, np.int8)), PLACES, [WORDS])
OFFSETS = pa.array(range(ROWS + 1), pa.int32())

NEEDS_TRIMMING = {
    "view": WORDS.cast(pa.string_view()),
    "list view": LIST_VIEWS,
    "large list view": pa.LargeListViewArray.from_arrays(
        PLACES.cast(pa.int64()), ONES.cast(pa.int64()), WORDS
    ),
    "dense union": UNION,
    "struct of list view": pa.StructArray.from_arrays([LIST_VIEWS], ["a"]),
    "list of view": pa.ListArray.from_arrays(OFFSETS, WORDS.cast(pa.string_view())),
    "runs of list view": pa.RunEndEncodedArray.from_arrays(
        pa.array(range(1, ROWS + 1), pa.int32()), LIST_VIEWS
    ),
    "pairs of list view": pa.FixedSizeListArray.from_arrays(LIST_VIEWS, 2),
    "sparse union of dense": pa.UnionArray.from_sparse(pa.array(np.zeros(ROWS, np.int8)), [UNION]),
    "extension": pa.ExtensionArray.from_storage(Labelled(LIST_VIEWS.type, "x"), LIST_VIEWS),
}


def size_of(batch):
    return pa.ipc.get_record_batch_size(batch)


@pytest.mark.parametrize("name", NEEDS_TRIMMING)
@pytest.mark.parametrize("start", [0, 9000])
def test_trim_drops_the_parents_data_from_a_slice(name, start):
    whole = pa.record_batch({"x": NEEDS_TRIMMING[name], "n": pa.nulls(len(NEEDS_TRIMMING[name]))})
    piece = whole.slice(start, 10)
    trimmed = trim(piece)
    trimmed.validate(full=True)
    assert trimmed.equals(piece)
    assert trimmed.schema.equals(piece.schema, check_metadata=True)
    assert max(size_of(whole.slice(first, 10)) for first in (0, 9000)) > 50_000
    assert size_of(trimmed) < 3000


@pytest.mark.parametrize("name", NEEDS_TRIMMING)
def test_unsliced_batch_is_returned_unchanged(name):
    whole = pa.record_batch({"x": NEEDS_TRIMMING[name]})
    assert trim(whole) is whole
    assert unpin(whole) is whole


@pytest.mark.parametrize("name", NEEDS_TRIMMING)
def test_unpin_releases_the_parent_of_a_slice(name):
    piece = pa.record_batch({"x": NEEDS_TRIMMING[name]}).slice(300, 10)
    unpinned = unpin(piece)
    unpinned.validate(full=True)
    assert unpinned.equals(piece)
    assert held_by(unpinned) < 5000


def held_by(batch):
    sizes = {}
    for buffer in [b for column in batch.columns for b in column.buffers() if b is not None]:
        root = buffer
        while root.parent is not None:
            root = root.parent
        sizes[root.address] = root.size
    return sum(sizes.values())


@pytest.mark.slow
@settings(suppress_health_check=list(HealthCheck))
@given(windows(schemas(), rows=3000))
def test_unpin_releases_the_parent_of_any_slice(batch):
    unpinned = unpin(batch)
    unpinned.validate(full=True)
    assert unpinned.equals(batch)
    assert unpinned.schema.equals(batch.schema, check_metadata=True)
    own = sum(size_of(trim(unpinned.select([n]))) for n in range(unpinned.num_columns))
    assert held_by(unpinned) <= PINNED_TIMES_MAX * own + SLACK_BYTES * max(1, unpinned.num_columns)


def test_unpin_shares_the_dictionary():
    coded = pa.DictionaryArray.from_arrays(pa.array(range(ROWS), pa.int64()), WORDS)
    piece = pa.record_batch({"x": coded}).slice(300, 10)
    unpinned = unpin(piece)
    assert unpinned.equals(piece)
    assert held_by(unpinned) < 1000
    assert unpinned["x"].dictionary.buffers()[2].address == WORDS.buffers()[2].address


def test_only_types_that_may_need_trimming_are_inspected():
    assert [kind for kind in FLAT if may_need_trimming(kind)] == [
        pa.string_view(),
        pa.binary_view(),
    ]
    schema = pa.schema([("a", pa.string()), ("b", pa.string_view()), ("c", pa.list_(pa.int8()))])
    assert columns_to_trim(schema) == (1, 2)


@given(TYPES | st.sampled_from(EXTENSIONS) | st.sampled_from(FLAT))
@settings(suppress_health_check=list(HealthCheck))
def test_no_rows_builds_an_empty_array_of_any_type(kind):
    empty = no_rows(kind)
    empty.validate(full=True)
    assert empty.type == kind
    assert len(empty) == 0
    assert empty.get_total_buffer_size() < 1000
