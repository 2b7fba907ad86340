"""Planning and one worker's sink, in this process."""

import sys
import threading

import anyio
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import HashPartitioner, LaminarError, map_partitions
from laminar.errors import ConfigError, FunctionError, InputError, UnsupportedKeyError
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import MIB, divide
from laminar.io.naming import part_name
from laminar.io.output_options import OutputOptions
from laminar.io.write.part_files import part_files
from laminar.partition.hash_partitioner import runs
from laminar.repartition.coordinator.results import Results
from laminar.repartition.function import Query
from laminar.repartition.map_partitions import compute_spec, named_inputs
from laminar.repartition.planner.compute_plan import default_partitions, plan_compute
from laminar.repartition.planner.key_types import aligned
from laminar.repartition.protocol import Assignment
from laminar.repartition.worker.function_sink import FunctionSink
from tests.repartition.compute.queries import ALL, KEYS, expected, found, write_inputs


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def rows(tmp_path):
    pq.write_table(pa.table({"k": range(20)}), tmp_path / "rows.parquet")
    return {"rows": tmp_path / "rows.parquet"}


@pytest.fixture
def compute(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])

    async def run(function, inputs, by="k", broadcast=(), partitions=3, held=64 * MIB, **options):
        out = tmp_path / "out"
        out.mkdir()
        named = named_inputs(
            {name: (str(it),) for name, it in inputs.items()}, by, broadcast, InputOptions()
        )
        spec = compute_spec(
            function, named, partitions, WorkerSize(1, 1, 64 * MIB), out=out, **options
        )
        planned, results = plan_compute(spec, spec.compute), Results()
        job = Assignment(spec, planned.plan.layout, out, "ab", ("",), (1,))
        sink = FunctionSink(
            0,
            job,
            spec.compute.function,
            planned.compute,
            divide(held, 1),
            part_files(out),
            lambda message: results.add(0, message),
        )
        for source, splits in planned.packs(1):
            keys = HashPartitioner(named[source].by, ["a"], partitions, hash=planned.compute.hash)
            read = sink.inputs[source].split_reader()
            for batch in (one for split in splits for one in read(split)):
                ((_, part),) = keys.split(batch)
                sink.hold(source, part, runs(keys.vnodes(part)))
                await sink.drain()
        try:
            async with anyio.create_task_group() as tasks:
                sink.start(tasks)
                await sink.finish()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        return results

    return run


async def test_spilled_inputs_give_the_same_result(compute, tmp_path):
    inputs = write_inputs(tmp_path, 10_000)
    results = await compute(Query(ALL), inputs, KEYS, held=200_000)
    assert results.spilled_bytes[0] > 0
    assert found(tmp_path / "out") == expected(inputs)


@pytest.mark.parametrize(
    "function",
    [
        lambda rows: rows,
        lambda rows: [None, *rows],
        lambda rows: (batch[i : i + 1] for batch in rows for i in range(len(batch))),
        lambda rows: rows.read_next_batch().to_struct_array(),
        lambda rows: pl.DataFrame(rows).lazy(),
        lambda rows: rows.read_pandas().sample(frac=1, random_state=0),
        lambda rows: pd.DataFrame(index=rows.read_pandas()["k"]),
    ],
)
async def test_any_arrow_data_is_a_result(compute, rows, tmp_path, function):
    await compute(function, rows)
    assert found(tmp_path / "out") == pa.table({"k": range(20)})


@pytest.mark.parametrize(
    ("path", "why"), [("rows.parquet", "part of the input"), ("out/bad", "inside the output")]
)
def test_a_bad_rows_report_replaces_no_other_input_or_output(rows, tmp_path, path, why):
    (tmp_path / "a.csv").write_text("k\n1\n")
    sources = {"a": (str(tmp_path / "a.csv"),), "b": (str(rows["rows"]),)}
    named = named_inputs(sources, "k", (), InputOptions(), bad_rows={"a": tmp_path / path})
    spec = compute_spec(Query("from a"), named, 1, WorkerSize(1, 1, 64 * MIB), out=tmp_path / "out")
    with pytest.raises(LaminarError, match=why):
        plan_compute(spec, spec.compute)


async def test_none_writes_nothing(compute, rows, tmp_path):
    results = await compute(lambda rows: None, rows)
    assert (len(results.by_partition), list(tmp_path.glob("out/*"))) == (3, [])


async def test_guessed_types_of_empty_results_need_not_fit_the_output(compute, rows, tmp_path):
    def seven(rows):
        keys = [key for key in rows.read_all()["k"].to_pylist() if key == 7]
        return pd.DataFrame({"k": keys, "n": keys})  # floats when empty

    await compute(seven, rows, writing=OutputOptions(partition_by=("k",)))
    assert found(tmp_path / "out/k=7")["n"].to_pylist() == [7]


async def test_output_options_apply_to_the_result(compute, rows, tmp_path):
    writing = OutputOptions(sort_by=("n desc",), partition_by=("odd",))
    await compute(
        Query("select k as n, k % 2 as odd from rows"), rows, partitions=1, writing=writing
    )
    (file,) = tmp_path.glob("out/odd=1/*")
    assert pq.ParquetFile(file).read().to_pydict() == {"n": list(range(19, 0, -2))}


@pytest.mark.parametrize(
    ("function", "why"),
    [
        (lambda rows: 7, "^the function returned int for partition 0"),
        (lambda rows: sys.exit(3), "(?s)failed on partition 0.*SystemExit: 3"),
        (lambda rows: [rows, pa.table({"j": [1]})], "partition 0 has different schemas"),
        (lambda rows: rows.read_all().select([0, 0]), "2 columns named 'k'"),
        (
            lambda rows: pa.table({f"c{rows.read_all()['k'][0]}": [1]}),
            r"partition 0 has 'c\d+' \(int64\) where partition 1 has 'c\d+'",
        ),
        (Query("select nope from rows"), "^the query is invalid: Binder Error.*nope"),
        (Query("select error('late' || k) from rows"), "(?s)failed on partition 0.*late"),
    ],
)
async def test_invalid_results_are_named(compute, rows, function, why):
    with pytest.raises(FunctionError, match=why):
        await compute(function, rows)


@pytest.mark.parametrize(
    ("broadcast", "why"),
    [([], "input 'big' has a hot key, k = 7, in"), (["big"], "broadcast input 'big' exceeds")],
)
async def test_what_exceeds_the_memory_limit_is_named(compute, rows, tmp_path, broadcast, why):
    batch = pa.record_batch({"k": [7] * 1000 + [8], "text": ["x" * 1000] * 1001})
    with pa.ipc.new_file(tmp_path / "big.arrow", batch.schema) as file:
        for _ in range(70):
            file.write(batch)
    with pytest.raises(InputError, match=why):
        await compute(
            lambda rows, big: None, rows | {"big": tmp_path / "big.arrow"}, "k", broadcast
        )


@pytest.mark.parametrize(
    ("name", "kind", "partitions", "shuffled"),
    [
        ("laminar", "int32", 3, 20),
        ("laminar", "int64", 4, 40),
        ("spark", "int64", 3, 20),
        ("spark", "int32", 3, 40),
        ("iceberg", "int64", 3, 20),
    ],
)
async def test_a_partitioning_is_reused_if_it_fits(
    compute, rows, tmp_path, name, kind, partitions, shuffled
):
    (tmp_path / "in").mkdir()
    keys = HashPartitioner(["k"], list("abc"), 3, placement=range(3), hash=name)
    for partition, part in keys.split(pa.record_batch({"k": pa.array(range(20), kind)})):
        pq.write_table(
            pa.table(part), tmp_path / "in" / part_name(partition, "ab", "parquet", name)
        )
    join = Query("from rows join other using (k)")
    results = await compute(join, rows | {"other": tmp_path / "in"}, partitions=partitions)
    assert sum(one.rows_shuffled for one in results.by_partition.values()) == shuffled
    assert found(tmp_path / "out")["k"].to_pylist() == list(range(20))


@pytest.mark.parametrize(
    ("one", "other", "common"),
    [
        (pa.int32(), pa.float32(), pa.float64()),
        (pa.int64(), pa.decimal128(5, 2), pa.decimal128(21, 2)),
        (pa.null(), pa.string(), pa.string()),
        (pa.int64(), pa.float64(), None),
        (pa.int64(), pa.string(), None),
        (pa.uuid(), pa.string(), None),
        (pa.list_(pa.large_string()), pa.list_(pa.uuid()), None),
        (pa.dictionary(pa.int8(), pa.string()), pa.uuid(), None),
        (pa.int64(), pa.decimal128(38, 30), None),
        (pa.timestamp("us"), pa.timestamp("us", "UTC"), None),
        (pa.list_(pa.int8()), pa.list_(pa.float64()), None),
        (
            pa.struct({"a": pa.int8(), "b": pa.int8()}),
            pa.struct({"b": pa.int8(), "a": pa.int8()}),
            None,
        ),
    ],
)
def test_keys_that_hash_differently_are_cast_or_refused(one, other, common):
    given = {"a": pa.schema({"x": one}), "b": pa.schema({"y": other})}, {"a": ["x"], "b": ["y"]}
    if common is None:
        with pytest.raises(UnsupportedKeyError, match=r"a\.x is .*, b\.y is"):
            aligned(*given)
    else:
        assert [schema.types for schema in aligned(*given).values()] == [[common], [common]]


@pytest.mark.parametrize(
    "kinds",
    [
        (pa.int32(), pa.int64()),
        (pa.string(), pa.json_()),
        (pa.string(), pa.dictionary(pa.int8(), pa.large_string())),
        (pa.uuid(), pa.binary()),
    ],
)
def test_keys_that_hash_alike_keep_their_types_beside_a_null_key(kinds):
    schemas = {
        name: pa.schema({"k": kind}) for name, kind in zip("abc", (*kinds, pa.null()), strict=True)
    }
    result = aligned(schemas, dict.fromkeys(schemas, ("k",)))
    assert [schema.types[0] for schema in result.values()] == [*kinds, kinds[0]]


@pytest.mark.parametrize("name", ["header.csv", "floats.parquet"])
async def test_the_key_type_of_an_empty_input_is_ignored(compute, rows, tmp_path, name):
    (tmp_path / "header.csv").write_text("k\n")
    pd.DataFrame({"k": []}).to_parquet(tmp_path / "floats.parquet")
    await compute(Query("from none full join rows using (k)"), {"none": tmp_path / name} | rows)
    assert found(tmp_path / "out") == pa.table({"k": range(20)})


async def test_the_key_type_of_an_input_with_rows_is_not_ignored(compute, rows, tmp_path):
    (tmp_path / "text.csv").write_text("k\nx\n")
    with pytest.raises(UnsupportedKeyError, match=r"rows\.k is int64, text\.k is string"):
        await compute(lambda rows, text: None, rows | {"text": tmp_path / "text.csv"})


async def test_a_reader_of_an_empty_partition_has_a_batch(compute, rows, tmp_path):
    await compute(lambda rows: pa.Table.from_batches(list(rows)), rows, partitions=30)
    assert found(tmp_path / "out") == pa.table({"k": range(20)})


@pytest.mark.parametrize(
    ("size", "limit", "count"),
    [(0, 1024, 3), (6000, 1024, 96), (6000, 128, 375), (1e9, 64, 100_000)],
)
def test_the_default_partition_count_follows_size_and_memory(size, limit, count):
    assert default_partitions(size * MIB, 3, limit * MIB) == count


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"by": {"a": "k"}}, "input 'b' must either have a key"),
        ({"by": {"a": "k", "b": ["k", "j"]}}, "same number of columns"),
        ({"where": {"c": "k > 1"}}, "where names 'c', but the inputs are a, b"),
        ({"broadcast": ["a", "b"]}, "at least one input must have a key"),
        ({"broadcast": {"c": "c/"}}, r"one argument per input \(a, b, c\)"),
        ({"function": lambda a, b, lock=threading.Lock(): None}, "cannot send the function"),  # noqa: B008
        ({"bad_rows": "bad.jsonl"}, "its own path"),
        ({"inputs": "a/"}, "inputs must map"),
        ({"partition_by": "k"}, "require out"),
    ],
)
def test_invalid_calls_are_refused(options, why):
    valid = {"function": lambda a, b: None, "inputs": {"a": "a/", "b": "b/"}, "by": "k"}
    with pytest.raises(ConfigError, match=why):
        map_partitions(**valid | options)


@pytest.mark.parametrize("sql", ["from rows", "create table copied as from rows; from copied"])
def test_a_query_sees_nothing_of_other_partitions(sql):
    results = [Query(sql)(rows=pa.table({"k": [k]}).to_reader()) for k in range(2)]
    assert [result.fetchall() for result in results] == [[(0,)], [(1,)]]


@pytest.mark.parametrize(("broadcast", "why"), [([], "has a hot key"), (["big"], "'big' exceeds")])
async def test_repeated_text_counts_at_its_decoded_size(compute, rows, tmp_path, broadcast, why):
    batch = pa.record_batch({"k": [None] * 1000 + [8], "text": ["x" * 1000] * 1001})
    pq.write_table(pa.Table.from_batches([batch] * 70), tmp_path / "big.parquet")
    inputs = rows | {"big": tmp_path / "big.parquet"}
    with pytest.raises(InputError, match=why):
        await compute(lambda rows, big: None, inputs, broadcast=broadcast)


async def test_a_pandas_outer_join_keeps_its_types_as_the_error_advises(compute, rows, tmp_path):
    def join(rows, most):
        left, right = (one.read_pandas(types_mapper=pd.ArrowDtype) for one in (rows, most))
        return left.merge(right, how="left")

    pq.write_table(pa.table({"k": range(19), "v": range(19)}), tmp_path / "most.parquet")
    await compute(join, rows | {"most": tmp_path / "most.parquet"})
    joined = pq.read_table(tmp_path / "out").sort_by("k")
    assert joined["v"] == pa.chunked_array([[*range(19), None]])
