"""A named pandas index stays with its rows through every entry point, whatever its values."""

import sys
from contextlib import AsyncExitStack
from itertools import count
from types import ModuleType

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import Data, SinglePartitioner, flow
from laminar.arrow import pandas_index
from laminar.arrow.codec import single_batch
from laminar.batch.request.distributed_input import _stage_partition
from laminar.batch.request.inputs import staged_stream
from laminar.compute.results.returned import result_batches
from laminar.flow.testing import JobTester
from laminar.state.keyed_state import KeyedState
from tests.shuffle.endpoints import cluster
from tests.shuffle.retained.nodes import member
from tests.wiring import limited

EPOCHS = count()


class Orders(pd.DataFrame):
    """A subclass from another library."""


def frame_of(index, kind=pd.DataFrame):
    return kind({"k": pd.array(range(7, 7 + len(index)), "int64")}, index=index)


RANGE = pd.RangeIndex(101, 104, name="id")
FRAMES = {
    "uneven": frame_of(pd.Index([101, 102, 105], name="id")),
    "range": frame_of(RANGE),
    "inferred range": pd.DataFrame({"id": [10, 20, 30], "k": [7, 8, 9]}).set_index("id"),
    "positions": frame_of(pd.RangeIndex(3, name="id")),
    "descending": frame_of(pd.RangeIndex(5, -4, -3, name="id")),
    "one row": frame_of(RANGE[:1]),
    "empty name": frame_of(RANGE.rename("")),
    "levels": frame_of(pd.MultiIndex.from_arrays([RANGE, ["x", "y", "z"]], names=["id", "tag"])),
    "subclass": frame_of(RANGE, Orders),
    "structs": pd.Series([{"k": 7}, {"k": 8}, {"k": 9}], index=RANGE),
}
every_frame = pytest.mark.parametrize("frame", FRAMES.values(), ids=FRAMES)


def check(found, frame):
    expected = {name: list(frame.index.get_level_values(name)) for name in frame.index.names}
    assert found.sort_by("k").to_pydict() == expected | {"k": [7, 8, 9][: len(frame)]}


@pytest.fixture(scope="module")
def node():
    with member("a") as running:
        yield running


@pytest.mark.slow
@every_frame
def test_the_calls_of_a_blocking_node(node, frame):
    key = frame.index.names[0]
    for rows in (frame, iter([frame])):
        check(node.read_shuffle(node.write_shuffle("rows", rows, by=key)).read_all(), frame)
    with node.shuffle("rows", by=key, nodes=["a"], partitions=2, epoch=next(EPOCHS)) as shuffle:
        shuffle.insert(frame)
        shuffle.finish()
        check(pa.concat_tables(reader.read_all() for _, reader in shuffle), frame)
    with node.exchange("rows", SinglePartitioner("a"), epoch=next(EPOCHS)) as exchange:
        exchange.send(frame)
        check(next(exchange)[1].batch, frame)


def test_a_declared_schema_decides_whether_a_range_index_is_kept(node):
    frame, plain = FRAMES["range"], pa.schema({"k": pa.int64()})
    found = node.read_shuffle(node.write_shuffle("rows", frame, schema=plain)).read_all()
    assert found.to_pydict() == {"k": [7, 8, 9]}
    indexed = pa.Schema.from_pandas(frame, preserve_index=True)
    check(node.read_shuffle(node.write_shuffle("rows", frame, schema=indexed)).read_all(), frame)


@every_frame
def test_a_frame_fits_the_schema_that_pyarrow_derives_from_it(node, frame, caplog):
    pandas_index._note_dropped_index.cache_clear()
    expected = pa.RecordBatchReader.from_stream(frame).read_all()
    schema = expected.schema
    output = node.write_shuffle("rows", iter([frame]), by="k", schema=schema)
    found = [node.read_shuffle(output, schema=schema).read_all()]
    with node.shuffle("rows", by="k", nodes=["a"], epoch=next(EPOCHS), schema=schema) as shuffle:
        shuffle.insert(frame)
        shuffle.finish()
        found.append(pa.concat_tables(reader.read_all() for _, reader in shuffle))
    assert [rows.sort_by("k").to_pydict() for rows in found] == [expected.to_pydict()] * 2
    assert caplog.text.count("preserve_index=True") == (len(schema) <= frame.index.nlevels)


def test_frames_with_any_index_values_share_a_schema_and_return_to_pandas(node):
    frames = [frame_of(RANGE[:0]), FRAMES["range"], FRAMES["uneven"], FRAMES["descending"]]
    found = node.read_shuffle(node.write_shuffle("rows", frames)).read_pandas()
    pd.testing.assert_frame_equal(found, pd.concat(frames))


def test_an_unnamed_range_adds_no_column():
    assert single_batch(frame_of(RANGE.rename(None))).schema.names == ["k"]


def test_an_index_may_have_the_name_of_a_column():
    frame = frame_of(RANGE.rename("k"))
    pd.testing.assert_frame_equal(single_batch(frame).to_pandas(), frame)


@pytest.mark.slow
@every_frame
@limited
async def test_a_sender_and_an_exchange(frame):
    async with AsyncExitStack() as stack:
        source, target = (await cluster(stack, "ab")).values()
        await source.sender.send_to("b", Data(frame, "awaited"))
        source.sender.try_send("b", Data(frame, "immediate"))
        await source.exchange(partitioner=SinglePartitioner("b"), inputs=[]).send(frame)
        for _ in range(3):
            check((await target.receiver.recv())[1].batch, frame)


@every_frame
def test_the_inputs_and_results_of_batch_jobs(frame):
    with staged_stream(frame, ["k"], None) as folder:
        (file,) = folder.iterdir()
        check(pa.ipc.open_stream(file.read_bytes()).read_all(), frame)
    check(pa.Table.from_batches(result_batches(len, frame, str)), frame)


def test_a_dask_partition():
    frame = FRAMES["range"]
    check(_stage_partition(lambda table: table, {}, frame)[0], frame)


@pytest.mark.slow
@every_frame
def test_the_inputs_and_results_of_flow_functions(frame, tmp_path):
    stream = flow.read(flow.batches(lambda: iter(())))
    mapped = stream.map(lambda batch: frame)
    folded = stream.key_by("k").fold(lambda state, batch: frame, {"seen": pa.int64()})
    for steps in (stream, mapped, folded):
        tester = JobTester(steps.write(flow.parquet(tmp_path)))
        tester.send(frame)
        tester.finish()
        check(tester.output(), frame)


@every_frame
def test_keyed_state(frame):
    state = KeyedState(list(frame.index.names))
    state.put(frame)
    check(state.get(frame), frame)


def test_keyed_state_takes_a_frame_with_its_derived_schema():
    state, frame = KeyedState(["k"]), FRAMES["range"]
    state.expect(pa.Schema.from_pandas(frame))
    state.put(frame)
    assert state.rows().sort_by("k").to_pydict() == {"k": [7, 8, 9]}


@pytest.mark.slow
def test_whole_jobs(tmp_path):
    frame = FRAMES["range"]
    inputs = {"orders": frame}
    check(laminar.sql("select * from orders", inputs=inputs, workers=1).read_all(), frame)
    laminar.run_shuffle(frame, by="id", out=tmp_path / "shuffle", workers=1)
    laminar.map_partitions(
        lambda orders: orders.read_pandas(), inputs=inputs, by="id", out=tmp_path / "map", workers=1
    )
    job = flow.read(flow.batches(lambda *_: iter([frame]))).write(flow.parquet(tmp_path / "flow"))
    flow.run(job, workers=1, store=tmp_path / "state")
    for name in ("shuffle", "map", "flow"):
        check(pq.read_table(tmp_path / name), frame)


def test_rows_are_written_while_another_thread_imports_pandas(monkeypatch):
    rows = pa.record_batch({"id": [1, 2]})
    with laminar.connect(laminar.NodeConfig("a")) as node:
        monkeypatch.setitem(sys.modules, "pandas", ModuleType("pandas"))
        assert node.write_shuffle("s", rows, schema=rows.schema).rows == 2
