"""What a ``KeyedState`` reports is what it holds, whatever memory its input shares."""

import gc

import pyarrow as pa
import pytest

from laminar import KeyedState
from laminar.arrow.compaction import to_ipc_stream

LAYOUTS = {
    "string": pa.array,
    "large_binary": lambda texts: pa.array(texts, pa.large_binary()),
    "string_view": lambda texts: pa.array(texts, pa.string_view()),
    "dictionary": lambda texts: pa.array(texts).dictionary_encode(),
    "list of views": lambda texts: pa.array([[t] for t in texts], pa.list_(pa.string_view())),
    "struct": lambda texts: pa.array([{"t": text} for text in texts]),
}


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
@pytest.mark.parametrize("by", ["n", "text"])
def test_the_state_keeps_no_other_column_of_a_received_batch(layout, by):
    state, body = KeyedState([by]), pa.array([bytes(20_000)] * 100)
    for start in range(0, 1000, 100):
        numbers = range(start, start + 100)
        rows = pa.table({"n": numbers, "text": layout([f"{n:036}" for n in numbers]), "body": body})
        received = pa.ipc.open_stream(to_ipc_stream([rows])).read_all()
        state.put(received.select(["n", "text"]))
    assert state.get(rows)["text"].to_pylist() == rows["text"].to_pylist()
    state.contains(pa.table({"n": range(5000), "text": layout([f"{n:036}" for n in range(5000)])}))
    del rows, received
    gc.collect()
    reported, before = state.nbytes, pa.total_allocated_bytes()
    del state
    gc.collect()
    assert before - pa.total_allocated_bytes() < 1.1 * reported
