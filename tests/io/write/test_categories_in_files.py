"""Invariant: categories keep their order, unless they are too many and become plain values."""

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.arrow.dictionaries import dictionaries_in
from laminar.io.dialects.categories import plain_schema
from laminar.io.schema import conform, physical_schema
from laminar.io.write.part_files import FolderFiles
from laminar.io.write.writers import Encoding, WriterBudget, open_partition

NAMES = [f"user {number:015}" for number in range(4000, 0, -1)]
FORMATS = pytest.mark.parametrize("output_format", ["parquet", "arrow"])


def categorical(codes, names=NAMES, *, ordered=False):
    indices = pa.array(codes, pa.int16())
    return pa.DictionaryArray.from_arrays(indices, pa.array(names), ordered=ordered)


def read(path):
    return pq.read_table(path) if path.suffix == ".parquet" else pa.ipc.open_file(path).read_all()


def write(path, *row_groups):
    logical = row_groups[0].schema
    encoding = Encoding(logical, physical_schema(logical, ()), path.suffix[1:], "none")
    budget = WriterBudget(1 << 20, 1 << 20)
    file = open_partition(FolderFiles(path.parent).create(path.name), encoding, budget)
    for rows in row_groups:
        batches = [conform(batch, encoding.physical) for batch in rows.to_batches()]
        file.write(pa.Table.from_batches(batches), last=True)
    file.close()
    (staged,) = path.parent.iterdir()
    return staged.rename(path)


def categories(column):
    (dictionary,) = dictionaries_in(column.chunk(0))
    return dictionary.to_pylist()


@pytest.mark.parametrize("seed", range(3))
def test_only_large_unordered_dictionaries_become_plain_values(seed):
    rng = np.random.default_rng(seed)
    codes = [None if code % 5 == 0 else int(code) for code in rng.integers(len(NAMES), size=30)]
    rows = pa.table(
        {
            "large": categorical(codes),
            "nested": pa.ListArray.from_arrays(range(31), categorical(codes)),
            "ordered": categorical(codes, ordered=True),
            "small": categorical([7] * 30, NAMES[:1000]),
        }
    )
    enum = pl.DataFrame({"enum": pl.Series(NAMES[:30], dtype=pl.Enum(NAMES))}).to_arrow()
    (batch,) = rows.append_column(enum.field(0), enum[0]).to_batches()
    plain = plain_schema(batch.schema, [batch])
    assert plain.types == [pa.string(), pa.list_(pa.string()), *batch.schema.types[2:]]
    assert conform(batch, plain).to_pylist() == batch.to_pylist()
    assert plain_schema(batch.schema, [batch], existing=batch.schema) == batch.schema
    assert plain_schema(batch.schema, [], existing=plain) == plain


@FORMATS
def test_polars_reads_a_file_of_several_row_groups(output_format, tmp_path):
    row_groups = [pa.table({"user": categorical([code])}) for code in (9, 2, 5)]
    path = write(tmp_path / f"part.{output_format}", *row_groups)
    frame = pl.read_parquet(path) if output_format == "parquet" else pl.read_ipc(path)
    assert frame["user"].to_list() == [NAMES[9], NAMES[2], NAMES[5]]


@FORMATS
@pytest.mark.slow
@pytest.mark.parametrize("job", ["map", "shuffle", "sorted shuffle"])
@pytest.mark.parametrize("count", [1000, 4000])
def test_the_files_of_a_job_have_all_categories_or_plain_values(
    job, count, output_format, tmp_path
):
    names, out = NAMES[:count], tmp_path / "out"
    rows = pa.table({"user": categorical(range(count), names)})
    options = {"by": "user", "partitions": 8, "workers": 1, "output_format": output_format}
    for _ in range(2):
        if job == "map":
            laminar.map_partitions(lambda t: t, {"t": rows}, out=out, append=True, **options)
        else:
            sort_by = ["user"] if "sorted" in job else ()
            laminar.run_shuffle(rows, out=out, sort_by=sort_by, append=True, **options)
    columns = [read(path)["user"] for path in out.glob("part-*")]
    assert sorted(name for column in columns for name in column.to_pylist()) == sorted(2 * names)
    for column in columns:
        assert column.type == pa.string() if count == 4000 else categories(column) == names


@pytest.mark.parametrize("checkpoints", [1, 2], ids=["one segment", "merged segments"])
def test_the_files_of_a_stream_do_not_repeat_a_large_dictionary(checkpoints, tmp_path):
    sink = flow.parquet(tmp_path, partition_by="day", file_age_s=3600)
    for number in range(checkpoints):
        codes = [2 * number, 2 * number + 1]
        columns = {"user": categorical(codes), "rank": categorical(codes, ordered=True)}
        transaction = sink.begin(1, f"worker-{number:06}")
        transaction.write(pa.record_batch({"day": [0, 1], **columns}))
        sink.commit([transaction.finish() if number == checkpoints - 1 else transaction.prepare()])
    for day in (0, 1):
        (path,) = tmp_path.glob(f"day={day}/*.parquet")
        rows, used = pq.ParquetFile(path).read(), NAMES[day : 2 * checkpoints : 2]
        assert rows["user"].to_pylist() == rows["rank"].to_pylist() == used
        assert (rows["user"].type, categories(rows["rank"])) == (pa.string(), NAMES)


def with_pandas(t):
    return t.read_pandas()


@pytest.mark.slow
@pytest.mark.parametrize("append", [False, True])
@pytest.mark.parametrize("name", ["user", "renamed"])
@pytest.mark.parametrize("counts", [(3, 300), (300, 3)], ids=str)
def test_pandas_can_write_days_with_any_number_of_categories(counts, name, append, tmp_path):
    def renamed(t):
        return t.read_pandas().rename(columns={"user": name})

    for day, count in enumerate(counts):
        rows, options = pa.table({"user": categorical(range(count))}), {"by": "user", "workers": 1}
        laminar.run_shuffle(rows, out=tmp_path / str(day), partitions=1, **options)
        inputs = {"t": tmp_path / str(day)}
        out = tmp_path / ("out" if append else f"out/day={day}")
        laminar.map_partitions(renamed, inputs, out=out, append=append, **options)
    users = pq.read_table(tmp_path / "out")[name].to_pylist()
    assert sorted(users) == sorted(NAMES[:3] + NAMES[:300])


@pytest.mark.slow
def test_an_append_keeps_the_narrow_indices_of_the_existing_files(tmp_path):
    """Release 0.6 wrote the indices that pandas had chosen."""
    options = {"by": "user", "partitions": 1, "workers": 1, "out": tmp_path / "out"}
    for index_type in pa.int8(), pa.int32():
        users = pa.DictionaryArray.from_arrays(pa.array([0], index_type), ["a"])
        inputs = {"t": pa.table({"user": users})}
        laminar.map_partitions(with_pandas, inputs, append=True, **options)
    assert pq.read_table(tmp_path / "out")["user"].to_pylist() == ["a", "a"]


@pytest.mark.slow
@pytest.mark.parametrize("most", [300, 4000])
def test_results_whose_categories_differ_get_the_widest_type(most, tmp_path):
    def categories_of(t):
        counts = t.read_all()["count"].to_pylist()
        return pd.DataFrame({"user": pd.Categorical([it for n in counts for it in NAMES[:n]])})

    inputs = {"t": pa.table({"count": [3, most]})}
    options = {"by": "count", "partitions": 8, "workers": 1}
    laminar.map_partitions(categories_of, inputs, out=tmp_path / "out", **options)
    files = [rows for path in tmp_path.glob("out/*.parquet") if len(rows := pq.read_table(path))]
    widths = [getattr(rows.field(0).type, "index_type", None) for rows in files]
    assert widths == [pa.int16() if most == 300 else None] * 2
    assert sorted(pa.concat_tables(files)[0].to_pylist()) == sorted(NAMES[:3] + NAMES[:most])


@pytest.mark.slow
@pytest.mark.parametrize("counts", [(3, 300), (300, 3), (3, 4000), (4000, 3)], ids=str)
@pytest.mark.parametrize("name", ["user", "renamed"])
def test_a_generator_can_yield_any_number_of_categories(name, counts):
    def frames(t):
        return (pd.DataFrame({name: pd.Categorical(NAMES[:count])}) for count in counts)

    inputs = {"t": pa.table({"user": categorical([0])})}
    result = laminar.map_partitions(frames, inputs, by="user", partitions=1, workers=1)
    assert result.read_all()[name].to_pylist() == NAMES[: counts[0]] + NAMES[: counts[1]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "append", "index_type"),
    [
        (with_pandas, False, pa.int8()),
        (lambda t: pl.DataFrame(t.read_all()).cast(pl.Enum(["a"])), True, pa.uint8()),
    ],
    ids=["pandas", "Enum"],
)
def test_small_categoricals_keep_their_indices(function, append, index_type, tmp_path):
    """Laminar reads them as text together with earlier results that have other indices."""
    inputs = {"t": pa.table({"user": pa.array(["a"]).dictionary_encode()})}
    options = {"by": "user", "partitions": 1, "workers": 1, "append": append}
    laminar.map_partitions(function, inputs, out=tmp_path / "out", **options)
    assert pq.read_table(tmp_path / "out").field(0).type.index_type == index_type
