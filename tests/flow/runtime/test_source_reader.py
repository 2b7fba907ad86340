"""What a worker reads of a source, and what it may promise about event time."""

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import InputError
from laminar.flow.execution_plan import make_plan
from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime import source_reader
from laminar.flow.runtime.source_reader import SourceReader, restored_watermark, share

S = 1_000_000


@pytest.fixture(autouse=True)
def _each_batch_by_itself(monkeypatch):
    monkeypatch.setattr(source_reader, "ReadAhead", lambda items: items)


def at(*seconds: int, unit: str = "us", number: int = S) -> pa.RecordBatch:
    times = pa.array([second * number for second in seconds]).cast(pa.timestamp(unit))
    return pa.record_batch({"at": times})


def stage(function, splits=1, lateness=0):
    """Of a source of batches with event time."""
    source = flow.batches(function, splits=splits)
    stream = flow.read(source).event_time("at", lateness=lateness)
    return make_plan(stream.write(flow.parquet("out"))).sources[0]


def turns(reader: SourceReader):
    made = []
    while not made or not made[-1].ended:
        made.append(reader.read())
    return made


def test_the_watermark_is_the_latest_time_less_the_lateness():
    plan = stage(lambda start: iter([at(3, 1), at(2), at(9)][start:]), lateness=1)
    made = turns(SourceReader(plan, ["0"], {}))
    assert [turn.watermark for turn in made] == [2 * S, 2 * S, 8 * S, END_OF_TIME]


def test_what_was_promised_before_a_failure_still_holds():
    plan = stage(lambda start: iter([at(9), at(5), at(10)][start:]))
    first = SourceReader(plan, ["0"], {}).read()
    assert restored_watermark(plan, {}) == BEGIN_OF_TIME
    assert restored_watermark(plan, first.positions) == 9 * S
    again = SourceReader(plan, ["0"], first.positions)
    assert [turn.watermark for turn in turns(again)] == [9 * S, 10 * S, END_OF_TIME]


def test_splits_that_are_read_side_by_side_each_have_their_time():
    data = {0: [at(100), at(101)], 1: [at(1), at(2)]}
    plan = stage(lambda start, split: iter(data[split][start:]), splits=2)
    made = turns(SourceReader(plan, ["0", "1"], {}))
    assert [turn.watermark for turn in made][:4] == [BEGIN_OF_TIME, S, S, 2 * S]


def test_a_filter_that_keeps_nothing_still_moves_on():
    source = flow.batches(lambda start: iter([at(1), at(2)][start:]))
    stream = flow.read(source).filter(lambda batch: [False] * len(batch))
    plan = make_plan(stream.write(flow.parquet("out"))).sources[0]
    first = SourceReader(plan, ["0"], {}).read()
    assert (first.batch, first.rows, first.positions) == (None, 1, {"0/0": {"at": 1}})


@pytest.mark.parametrize(("unit", "number"), [("s", 1), ("ms", 1000), ("ns", 10**9)])
def test_every_unit_of_time_will_do(unit, number):
    plan = stage(lambda start: iter([at(3, unit=unit, number=number)][start:]))
    assert SourceReader(plan, ["0"], {}).read().watermark == 3 * S


def test_what_is_no_timestamp_is_refused():
    plan = stage(lambda start: iter([pa.record_batch({"at": [1]})]))
    with pytest.raises(InputError, match="'at' is int64, not a timestamp"):
        SourceReader(plan, ["0"], {}).read()


def test_workers_share_the_splits():
    shares = [share(range(7), node, ["b", "a"]) for node in ("a", "b")]
    assert [list(each) for each in shares] == [[0, 2, 4, 6], [1, 3, 5]]
