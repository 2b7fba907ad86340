"""Jobs on one worker in this process."""

import sys
import threading
from contextlib import suppress

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from laminar import HashPartitioner, LaminarError, map_partitions
from laminar.arrow.readers import RepeatableReader
from laminar.batch.planner.input_cache import InputCache
from laminar.batch.protocol import JobSettings
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import PackedFunction, Query
from laminar.compute.key_types import aligned
from laminar.compute.keys import with_keys
from laminar.compute.planning import default_partitions, plan_compute
from laminar.compute.program import FunctionProgram
from laminar.errors import ConfigError, FunctionError, InputError, UnsupportedKeyError
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from laminar.io.memory_budget import MIB
from laminar.io.naming import part_name
from laminar.io.output_options import OutputOptions
from tests.compute.queries import ALL, KEYS, expected, found, write_inputs


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 16])
async def test_a_function_sees_the_categories_and_codes_of_its_input(compute, tmp_path, partitions):
    codes = [number * 7 % 1500 for number in range(3000)]
    products = pd.Categorical.from_codes(codes, [f"product {-n}" for n in range(2000)])
    pd.DataFrame({"k": codes, "product": products}).to_feather(tmp_path / "products.arrow")

    def encode(rows):
        frame = rows.read_pandas()
        column = frame["product"].cat
        return frame[["k"]].assign(code=column.codes.astype(int), count=len(column.categories))

    await compute(encode, {"rows": tmp_path / "products.arrow"}, partitions=partitions)
    result = found(tmp_path / "out").to_pydict()
    assert result["k"] == result["code"] == sorted(codes)
    assert set(result["count"]) == {2000}


async def test_a_note_names_a_column_whose_files_have_other_codes(compute, tmp_path):
    (tmp_path / "in").mkdir()
    for file, names in enumerate(["ab", "ba"]):
        rows = pa.table({"k": [1, 2], "name": pa.array(list(names)).dictionary_encode()})
        pq.write_table(rows, tmp_path / "in" / f"{file}.parquet")
    result = await compute(lambda rows: rows, {"rows": tmp_path / "in"})
    assert any("'name' has categories that differ" in note for note in result.plan.notes)


async def test_a_file_that_adds_a_category_changes_no_code(compute, tmp_path, monkeypatch):
    monkeypatch.setattr("laminar.compute.unshared_categories.DICTIONARIES_BYTES_MAX", 1000)
    (tmp_path / "in").mkdir()
    for file, count in enumerate([500, 500, 500, 501]):
        codes = list(range(file, count, 4))
        column = pd.Categorical.from_codes(codes, [f"name {-n}" for n in range(count)])
        pd.DataFrame({"k": codes, "name": column}).to_feather(tmp_path / "in" / f"{file}.arrow")

    def encode(rows):
        frame = rows.read_pandas()
        return frame[["k"]].assign(code=frame["name"].cat.codes.astype(int))

    await compute(encode, {"rows": tmp_path / "in"}, partitions=8)
    result = found(tmp_path / "out").to_pydict()
    assert result["k"] == result["code"] == list(range(500))


@pytest.mark.slow
@pytest.mark.parametrize(("step", "is_shared"), [(0, True), (500, False)])
@pytest.mark.parametrize("by", ["k", "name"])
async def test_a_call_gets_large_dictionaries_only_if_the_files_share_them(
    compute, tmp_path, monkeypatch, step, is_shared, by
):
    monkeypatch.setattr("laminar.compute.unshared_categories.DICTIONARIES_BYTES_MAX", 10_000)
    (tmp_path / "in").mkdir()
    for file in range(4):
        numbers = range(file * step, file * step + 500)
        names = pa.array([f"name {n}" if n % 7 else None for n in numbers]).dictionary_encode()
        pq.write_table(pa.table({"k": numbers, "name": names}), tmp_path / "in" / f"{file}.parquet")

    def describe(rows):
        assert rows.schema.field("name").type == pa.dictionary(pa.int32(), pa.string())
        frame = rows.read_pandas()
        return frame.assign(name=frame["name"].astype(str), count=len(frame["name"].cat.categories))

    result = await compute(describe, {"rows": tmp_path / "in"}, by=by, partitions=8)
    rows = found(tmp_path / "out").to_pylist()
    assert len(rows) == 2000
    assert all(row["name"] == f"name {row['k']}" for row in rows if row["k"] % 7)
    assert all(row["count"] == 428 if is_shared else row["count"] < 300 for row in rows)
    assert any("codes differ" in note for note in result.plan.notes) != is_shared


@pytest.mark.slow
async def test_spilled_inputs_give_the_same_result(compute, tmp_path, monkeypatch):
    monkeypatch.setattr(FunctionProgram, "settings", lambda *_: JobSettings(200_000))
    inputs = write_inputs(tmp_path, 10_000)
    results = await compute(Query(ALL), inputs, KEYS)
    assert results.summary.bytes_spilled > 0
    assert found(tmp_path / "out") == expected(inputs)


@pytest.mark.slow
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
        lambda rows: rows.read_pandas()["k"],
        lambda rows: pl.DataFrame(rows)["k"],
        lambda rows: pl.DataFrame(rows).to_struct(),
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
    named = with_keys(
        make_named_inputs(sources, InputOptions(), bad_rows={"a": tmp_path / path}), "k", ()
    )
    with pytest.raises(LaminarError, match=why):
        planned(named, tmp_path)


def planned(named, folder):
    spec = JobSpec.of_named(named, None, WorkerSize(1, 1, 64 * MIB), out=folder / "out")
    return plan_compute(spec, PackedFunction.of(lambda **_: None, ()), InputCache())


async def test_none_writes_nothing(compute, rows, tmp_path):
    results = await compute(lambda rows: None, rows)
    assert (results.last.computed, list(tmp_path.glob("out/*"))) == ((3, 3), [])


async def test_inferred_types_of_empty_results_need_not_fit_the_output(compute, rows, tmp_path):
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "why"),
    [
        (lambda rows: 7, "^the function returned int for partition \\d"),
        (lambda rows: sys.exit(3), "(?s)failed on partition \\d.*SystemExit: 3"),
        (lambda rows: [rows, pa.table({"j": [1]})], "partition \\d has different schemas"),
        (lambda rows: rows.read_all().select([0, 0]), "2 columns named 'k'"),
        (
            lambda rows: pa.table({f"c{rows.read_all()['k'][0]}": [1]}),
            r"partition \d has 'c\d+' \(int64\) where partition \d has 'c\d+'",
        ),
        (Query("select nope from rows"), "^the query is invalid: Binder Error.*nope"),
        (Query("select error('late' || k) from rows"), "(?s)failed on partition \\d.*late"),
    ],
)
async def test_invalid_results_raise_a_function_error(compute, rows, function, why):
    with pytest.raises(FunctionError, match=why):
        await compute(function, rows)


async def test_a_broadcast_input_above_the_memory_limit_is_refused(compute, rows, tmp_path):
    batch = pa.record_batch({"k": [7] * 1000 + [8], "text": ["x" * 1000] * 1001})
    with pa.ipc.new_file(tmp_path / "big.arrow", batch.schema) as file:
        for _ in range(70):
            file.write(batch)
    with pytest.raises(InputError, match="broadcast input 'big' exceeds"):
        await compute(lambda rows, big: None, rows | {"big": tmp_path / "big.arrow"}, "k", ["big"])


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
@pytest.mark.slow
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
    assert results.last.rows_read == shuffled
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


@pytest.mark.slow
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
        ({"inputs": "a/"}, "inputs must .*orders"),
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
    assert [next(result).to_pydict() for result in results] == [{"k": [0]}, {"k": [1]}]


async def test_repeated_text_counts_at_its_decoded_size(compute, rows, tmp_path):
    batch = pa.record_batch({"k": [None] * 1000 + [8], "text": ["x" * 1000] * 1001})
    pq.write_table(pa.Table.from_batches([batch] * 70), tmp_path / "big.parquet")
    inputs = rows | {"big": tmp_path / "big.parquet"}
    results = await compute(lambda rows, big: None, inputs)
    assert "input 'big' has a hot key, k = null, in partition" in results.warnings[0]
    with pytest.raises(InputError, match="'big' exceeds"):
        await compute(lambda rows, big: None, inputs, broadcast=["big"])


async def test_a_pandas_outer_join_keeps_its_types_as_the_error_advises(compute, rows, tmp_path):
    def join(rows, most):
        left, expected_rows = (one.read_pandas(types_mapper=pd.ArrowDtype) for one in (rows, most))
        return left.merge(expected_rows, how="left")

    pq.write_table(pa.table({"k": range(19), "v": range(19)}), tmp_path / "most.parquet")
    await compute(join, rows | {"most": tmp_path / "most.parquet"})
    joined = pq.read_table(tmp_path / "out").sort_by("k")
    assert joined["v"] == pa.chunked_array([[*range(19), None]])


async def test_a_series_keeps_the_keys_of_its_group_by(compute, rows, tmp_path):
    await compute(lambda rows: rows.read_pandas().assign(n=1).groupby("k")["n"].sum(), rows)
    assert found(tmp_path / "out") == pa.table({"n": [1] * 20, "k": range(20)})


def in_steps(rows):
    batches = []
    with suppress(StopIteration):
        while True:
            batches.append(rows.read_next_batch())
    return pa.Table.from_batches(batches, rows.schema)


WHOLE = {
    "read_all": lambda rows: rows.read_all(),
    "read_pandas": lambda rows: pa.table(rows.read_pandas()),
    "polars": lambda rows: pl.DataFrame(rows).to_arrow(),
    "export": pa.table,
}
READS = WHOLE | {
    "iteration": lambda rows: pa.Table.from_batches(list(rows), rows.schema),
    "steps": in_steps,
    "duckdb": lambda rows: duckdb.connect().from_arrow(rows).to_arrow_table(),
    "cast": lambda rows: rows.cast(rows.schema).read_all(),
    "scanner": lambda rows: ds.Scanner.from_batches(rows).to_table(),
}


def reader():
    rows = pa.table({"k": range(5), "text": pa.array(list("abcab")).dictionary_encode()})
    return RepeatableReader(
        rows.schema, lambda: iter(rows.to_batches(2)), FunctionError
    ), rows.to_pylist()


@pytest.mark.slow
@pytest.mark.parametrize("first", READS)
def test_a_second_read_gives_the_rows_again_or_an_error(first):
    for second, read in READS.items():
        rows, expected_rows = reader()
        assert READS[first](rows).to_pylist() == expected_rows
        try:
            again = read(rows).to_pylist()
        except (FunctionError, duckdb.Error) as error:
            again = expected_rows if second not in WHOLE and "already" in str(error) else error
        assert again == expected_rows, second


@pytest.mark.parametrize("read", READS)
def test_a_read_continues_after_a_first_batch(read):
    rows, expected_rows = reader()
    assert next(rows).to_pylist() + READS[read](rows).to_pylist() == expected_rows


async def test_an_input_that_was_read_can_be_returned(compute, rows, tmp_path):
    await compute(lambda rows: rows if rows.read_all() else None, rows)
    assert found(tmp_path / "out") == pa.table({"k": range(20)})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("partitioned", "existing", "count"),
    [("small", 2, 5), ("small", 8, 8), ("small", 100, 5), ("large", 2, 2)],
)
def test_a_tiny_input_does_not_set_the_partition_count(tmp_path, partitioned, existing, count):
    sizes = {"small": 2000, "large": 5000}
    for name, size in sizes.items():
        (tmp_path / name).mkdir()
        text = "x" * 7000 * (name == "large")  # 33 MiB: five partitions of an eighth of the limit
        batch = pa.record_batch({"k": range(size), "text": [text] * size})
        parts = existing if name == partitioned else 1
        keys = HashPartitioner(["k"], list(map(str, range(parts))), parts, placement=range(parts))
        for number, part in keys.split(batch):
            file = part_name(number, "ab", "parquet") if name == partitioned else "all.parquet"
            pq.write_table(pa.table(part), tmp_path / name / file, use_dictionary=False)
    sources = {it: (str(tmp_path / it),) for it in sizes}
    named = with_keys(make_named_inputs(sources, InputOptions()), "k", ())
    assert planned(named, tmp_path).partitions == count
