"""``run_shuffle`` as a notebook calls it: in a running event loop, with any kind of frame."""

import asyncio
import dataclasses
import inspect
import os
import re

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.cli.main import build_parser
from laminar.errors import ConfigError, InputError, OutputError
from laminar.io.input_options import CsvOptions
from laminar.io.write import stream_files as module
from laminar.io.write.stream_files import stream_files
from laminar.repartition.run_shuffle import ArrowStream, ShuffleKeywords


@pytest.fixture(autouse=True)
def _temporary_files(tmp_path, monkeypatch):
    """Checks that no temporary files remain."""
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    yield
    assert os.listdir(tmp_path / "tmp") == []


def test_files_are_shuffled_with_select_and_where(orders, write, multiset, tmp_path):
    write(orders, tmp_path / "in" / "a.parquet")
    summary = laminar.run_shuffle(
        [tmp_path / "in"], by="id", out=tmp_path / "out", select=["id", "note"], where="id < 100"
    )
    assert summary.rows == 400
    assert (summary.partitions, summary.output) == (16, str(tmp_path / "out"))
    expected = duckdb.from_arrow(orders).filter("id < 100").project("id, note").to_arrow_table()
    assert multiset((tmp_path / "out").iterdir()) == multiset(expected)


@pytest.mark.parametrize(
    "run",
    [
        lambda folder, out: laminar.run_shuffle(folder, by="id", out=out, workers=1),
        lambda folder, out: laminar.map_partitions(
            lambda t: t, inputs={"t": folder}, by="id", out=out, workers=1
        ),
        lambda folder, out: laminar.sql("select * from t", {"t": folder}, out=out, workers=1),
    ],
    ids=["run_shuffle", "map_partitions", "sql"],
)
@pytest.mark.slow
def test_every_note_is_logged(run, orders, write, tmp_path, caplog):
    """A script that ignores the summary must still learn that a file was skipped."""
    write(orders, tmp_path / "in" / "0.parquet")
    (tmp_path / "in" / "1.csv").touch()
    summary = run(tmp_path / "in", tmp_path / "out")
    assert any("empty files skipped" in note for note in summary.notes)
    assert caplog.messages == list(summary.notes)


def test_the_command_has_the_same_options():
    given = ["shuffle", "in", "--out", "out"]
    other_names = {
        "inputs": "data",
        "format": "output_format",
        "file_size": "file_bytes",
        "save_every": "save_every_s",
        "csv_skip": "csv_skip_lines",
        "resume_name": "resume",
        "replace_only": "replace_partitions",
        "csv_null": "csv_nulls",
    }
    cli_only = {"command", "json", "quiet"}
    options = vars(build_parser().parse_args(given)).keys() - cli_only
    csv_options = {f"csv_{field.name}" for field in dataclasses.fields(CsvOptions)}
    known = set(inspect.signature(laminar.run_shuffle).parameters)
    assert {other_names.get(name, name) for name in options} == known - {
        "csv",
        "on_progress",
        "resources",
        "staging",
    } | csv_options
    assert {"data", "dry_run", *ShuffleKeywords.__annotations__} == known


def test_the_help_explains_every_option():
    explained = set(re.findall(r"^- ``(\w+)``: \S", laminar.run_shuffle.__doc__, re.MULTILINE))
    assert explained == inspect.signature(laminar.run_shuffle).parameters.keys() - {"data"}


def test_a_dry_run_writes_nothing(orders, tmp_path):
    found = laminar.run_shuffle(orders, by="id", out=tmp_path / "out", dry_run=True)
    assert (found.schema["day"], found.output) == ("date32[day]", str(tmp_path / "out"))
    assert os.listdir(tmp_path) == ["tmp"]


def test_invalid_cluster_options_are_refused(orders, tmp_path):
    with pytest.raises(ConfigError, match='`scheduler` requires on="ray" or on="dask"'):
        laminar.run_shuffle(orders, by="id", out=tmp_path / "out", scheduler="tcp://a:8786")
    with pytest.raises(ConfigError, match="but this is a stream"):
        laminar.run_shuffle(orders, by="id", out=tmp_path / "out", on="dask")


@pytest.mark.slow
def test_layout_options_combine_with_select_and_where(orders, write, tmp_path):
    write(orders, tmp_path / "in" / "a.parquet")
    options = {"partition_by": "status", "sort_by": "day desc", "split_hot_keys": True}
    wanted = {"select": ["day", "status"], "where": "id < 100"}
    laminar.run_shuffle(tmp_path / "in", out=tmp_path / "out", workers=2, **wanted, **options)
    found = duckdb.read_parquet(str(tmp_path / "out/*/*"), hive_partitioning=True)
    assert found.columns == ["day", "status"]
    expected = duckdb.from_arrow(orders).filter("id < 100").project("day, status").fetchall()
    assert sorted(found.fetchall()) == sorted(expected)


def test_an_arrow_stream_is_shuffled_inside_a_running_event_loop(orders, multiset, tmp_path):
    async def cell():
        return laminar.run_shuffle(
            pl.from_arrow(orders), by=["status"], out=tmp_path / "out", workers=1, partitions=2
        )

    assert asyncio.run(cell()).rows == len(orders)
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)


def buffered(data):
    with stream_files(pa.RecordBatchReader.from_stream(data)) as folder:
        parts = [pa.ipc.open_stream(path).read_all() for path in sorted(folder.iterdir())]
    return pa.concat_tables(parts), len(parts)


def test_arrow_polars_and_duckdb_data_is_buffered_unchanged(orders, monkeypatch):
    monkeypatch.setattr(module, "BATCH_BYTES", 5_000)
    monkeypatch.setattr(module, "FILE_BYTES_MIN", 20_000)
    for data in (orders, orders.to_reader(300), pl.from_arrow(orders), duckdb.from_arrow(orders)):
        assert isinstance(data, ArrowStream)
        table, files = buffered(data)
        assert table.cast(orders.schema).equals(orders)
        assert files > 3
    assert buffered(orders.slice(0, 0))[0].schema == orders.schema


def test_a_pandas_index_is_kept_unless_it_is_a_range(orders, tmp_path):
    frame = orders.select(["status", "note"]).to_pandas()
    assert buffered(frame)[0].to_pandas().equals(frame)
    laminar.run_shuffle(frame, by="note", out=tmp_path / "out", partitions=1, workers=1)
    assert pq.read_table(tmp_path / "out").schema.pandas_metadata["index_columns"] == []
    frame.index = pd.Index(orders["id"], name="key")
    assert buffered(frame)[0].to_pandas().index.equals(frame.index)


@pytest.mark.slow
def test_ordered_categories_are_sorted_in_their_order(tmp_path):
    sizes = pd.Categorical(["L", "S", None, "M"] * 500, ["S", "M", "L"], ordered=True)
    frame = pd.DataFrame({"id": range(2_000), "size": sizes})
    for number, half in enumerate((frame[:1_000], frame[1_000:])):
        half.to_parquet(tmp_path / f"{number}.parquet")
    for name, data in (("out", frame), ("again", tmp_path / "*.parquet")):
        options = {"by": "id", "out": tmp_path / name, "partitions": 1, "workers": 1}
        laminar.run_shuffle(data, sort_by=["size desc", "id"], **options)
        found = pd.read_parquet(tmp_path / name)
        expected = frame.sort_values(["size", "id"], ascending=[False, True])
        assert found["id"].tolist() == expected["id"].tolist()
    other = frame.assign(size=frame["size"].cat.reorder_categories(["M", "S", "L"], ordered=True))
    other.to_parquet(tmp_path / "2.parquet")
    with pytest.raises(InputError, match=r"'size' has other categories in .*2.parquet than in .*0"):
        laminar.run_shuffle(tmp_path / "*.parquet", **{**options, "out": "x"}, sort_by="size")


def test_dictionaries_may_change_between_batches():
    batches = [pa.record_batch({"x": pa.array(it).dictionary_encode()}) for it in (["a"], ["b"])]
    table, _ = buffered(pa.RecordBatchReader.from_batches(batches[0].schema, batches))
    assert table["x"].to_pylist() == ["a", "b"]


def test_an_error_of_the_stream_is_an_input_error(tmp_path):
    def failing():
        yield pa.record_batch({"id": [1]})
        raise ConnectionResetError("the database went away")

    reader = pa.RecordBatchReader.from_batches(pa.schema({"id": pa.int64()}), failing())
    with pytest.raises(InputError, match=r"cannot read the input stream: .*the database went away"):
        laminar.run_shuffle(reader, by="id", out=tmp_path / "out")


def test_invalid_calls_are_refused_before_anything_is_written(orders, tmp_path, monkeypatch):
    given = {"out": tmp_path / "out"}
    with pytest.raises(InputError, match="the data has no column 'nope'; it has: id, status"):
        laminar.run_shuffle(orders, by="nope", **given)
    with pytest.raises(InputError, match="the data has no column 'nope'"):
        laminar.run_shuffle(orders, by="id", where="nope > 1", **given)
    with pytest.raises(ConfigError, match=r"got a LazyFrame: collect it first"):
        laminar.run_shuffle(pl.from_arrow(orders).lazy(), by="id", **given)
    with pytest.raises(ConfigError, match="`partitions` must be between"):
        laminar.run_shuffle(orders, by="id", partitions=0, **given)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    with pytest.raises(OutputError, match=r"cannot buffer the stream in .*missing: No such file"):
        laminar.run_shuffle(orders, by="id", **given)
    monkeypatch.undo()
    assert os.listdir(tmp_path) == ["tmp"]


@pytest.mark.slow
def test_options_may_be_numpy_scalars(orders, tmp_path):
    numbers = {"workers": 1, "threads": 1, "memory_limit_bytes": 1 << 28, "partitions": 3}
    numbers |= {"row_group_rows": 100, "file_bytes": 1 << 24}
    options = {name: np.int64(number) for name, number in numbers.items()}
    options |= {"save_every_s": np.float64(0.01), "by": list(np.array(["id"]))}
    options |= dict.fromkeys(["overwrite", "union_by_name", "split_hot_keys"], np.True_)
    options |= {"where": np.str_("id is not null"), "hash": np.str_("spark")}
    options["csv"] = laminar.CsvOptions(skip_lines=np.int64(0))
    pq.write_table(orders, tmp_path / "orders.parquet")
    files = np.array([str(tmp_path / "orders.parquet")])
    summary = laminar.run_shuffle(files, out=tmp_path / "out", **options)
    assert (summary.rows, summary.partitions) == (len(orders), 3)
    assert pq.read_table(tmp_path / "out").sort_by("id") == orders.sort_by("id")
