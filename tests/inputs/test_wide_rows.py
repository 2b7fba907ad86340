"""Batches follow bytes wherever the wide rows are, and training data survives every job."""

import json
import random
from dataclasses import replace
from itertools import product

import duckdb
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.io.memory_budget import FIXED_PART_BYTES, MIB, divide
from laminar.io.read.parquet.batch_sizes import file_batches
from laminar.io.read.parquet.pages import count_rows, scan_pages
from tests.inputs.wide_rows import KINDS, skewed_rows, training_rows
from tests.io.read.test_readers import read as read_batches

BATCH_BYTES = 256 << 10
BUDGET = replace(divide(64 * MIB, 1), batch_bytes=BATCH_BYTES)
SHAPE = {"narrow": 3000, "wide": 100, "wide_bytes": 40_000}
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 12))]


def write(rows, path, **options):
    if path.suffix == ".parquet":
        pq.write_table(rows, path, **options)
    elif path.suffix == ".csv":
        pyarrow.csv.write_csv(rows, path)
    elif path.suffix == ".jsonl":
        path.write_text("\n".join(map(json.dumps, rows.to_pylist())))
    else:
        new = pa.ipc.new_stream if path.stem == "stream" else pa.ipc.new_file
        with new(path, rows.schema) as writer:
            writer.write_table(rows)
    return path


def check_batches(path, rows, measure):
    found, batches = read_batches(path, budget=BUDGET)
    assert found.equals(rows)
    assert max(map(measure, batches)) <= 2 * BATCH_BYTES
    assert len(batches) <= 10 + 3 * rows.nbytes // BATCH_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("repeated", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_parquet_is_decoded_in_batches_of_bounded_size(tmp_path, kind, repeated, seed):
    rng = random.Random(f"{kind} {repeated} {seed}")
    rows = skewed_rows(kind, rng, repeated=repeated, **SHAPE)
    path = write(
        rows,
        tmp_path / "in.parquet",
        compression=rng.choice(["none", "snappy", "zstd", "lz4"]),
        data_page_version=rng.choice(["1.0", "2.0"]),
        use_dictionary=repeated or rng.random() < 0.5,
        dictionary_pagesize_limit=MIB if repeated else 16 << 10,
        data_page_size=16 << 10,
        write_batch_size=2,
    )
    # Unlike the size of its rows, this shows if a batch is a slice of a larger one.
    check_batches(path, rows, pa.RecordBatch.get_total_buffer_size)


def test_a_long_value_is_found_in_the_dictionary_of_a_later_row_group(tmp_path):
    short = [f"value {number % 200}" for number in range(2000)]
    rows = pa.table({"value": [*short, *short, *short[:1000], *["x" * 2000] * 1000]})
    path = write(rows, tmp_path / "in.parquet", row_group_size=2000)
    check_batches(path, rows, pa.RecordBatch.get_total_buffer_size)


def test_a_dictionary_with_duplicates_is_decoded_in_batches_of_bounded_size(tmp_path):
    path, text = tmp_path / "in.parquet", "x" * 900
    query = f"SELECT '{text}'::ENUM('a', 'b', 'c', '{text}') AS value FROM range(3000)"
    with duckdb.connect() as connection:
        connection.sql(query).write_parquet(str(path))
    check_batches(path, pq.read_table(path), pa.RecordBatch.get_total_buffer_size)


@pytest.mark.parametrize("name", ["in.parquet", "file.arrow"])
def test_an_embedding_that_a_file_lacks_is_added_to_small_batches(tmp_path, name):
    rows = pa.table({"id": range(2000)})
    logical = rows.schema.append(pa.field("embedding", pa.list_(pa.float32(), 1024)))
    found, batches = read_batches(write(rows, tmp_path / name), budget=BUDGET, logical=logical)
    assert found.select(["id"]).equals(rows)
    assert found["embedding"].null_count == len(rows)
    assert max(batch.get_total_buffer_size() for batch in batches) <= 2 * BATCH_BYTES


def test_values_that_share_prefixes_are_decoded_in_batches_of_bounded_size(tmp_path):
    rows = pa.table({"value": [f"{'x' * 10_000}{number}" for number in range(400)]})
    options = {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}
    path = write(rows, tmp_path / "in.parquet", **options)
    check_batches(path, rows, pa.RecordBatch.get_total_buffer_size)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("kind", "name"),
    [
        *((kind, "file.arrow") for kind in KINDS),
        ("image", "stream.arrow"),
        ("text", "in.csv"),
        ("text", "in.jsonl"),
    ],
)
def test_other_formats_are_read_in_batches_of_bounded_size(tmp_path, kind, name, seed):
    rows = skewed_rows(kind, random.Random(seed), **SHAPE)
    if name == "in.csv":  # an empty field is empty text
        rows = rows.drop_null()
    check_batches(write(rows, tmp_path / name), rows, lambda batch: batch.nbytes)


@pytest.mark.parametrize("damage", ["list offset", "text offset", "text"])
def test_damage_in_a_nested_column_larger_than_a_batch_is_detected(tmp_path, damage):
    messages = [[{"content": "a" * 1001}] * 7] * 99 + [[{"content": "last"}]]
    path = write(pa.table({"messages": messages}), tmp_path / "file.arrow")
    offsets = {"list offset": 7 * 98, "text offset": 1001 * 600}
    intact = offsets[damage].to_bytes(4, "little") if damage in offsets else b"last"
    assert path.read_bytes().count(intact) == 1
    path.write_bytes(path.read_bytes().replace(intact, b"\xff\xff\xff\x7f"))
    with pytest.raises(laminar.InputError, match="not readable as Arrow IPC"):
        read_batches(path, budget=BUDGET)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("depth", [1, 2, 4])
def test_the_rows_in_the_pages_of_a_list_are_counted(tmp_path, depth, seed):
    rng = random.Random(seed)

    def value(depth):
        lengths = [0, 1, 2, 30 if depth == 1 else 3]
        return [value(depth - 1) for _ in range(rng.choice(lengths))] if depth else 1

    rows = pa.table({"value": [value(depth) for _ in range(250)]})
    path = write(rows, tmp_path / "in.parquet", max_rows_per_page=100)
    metadata = pq.read_metadata(path)
    chunk, column = metadata.row_group(0).column(0), metadata.schema.column(0)
    with pa.OSFile(str(path)) as file:
        _, *pages = scan_pages(file, chunk)
        assert [count_rows(file, chunk, column, page, 250) for page in pages] == [100, 100, 50]


def identity(rows):
    yield from rows


JOBS = {
    "key": {"by": "id"},
    "seed": {"seed": 7},
    "sort": {"by": "id", "sort_by": "id desc", "where": "id >= 0"},
    "folders": {"by": "id", "partition_by": "label"},
    "map": {"by": "id"},
}


def run(job, source, out, **options):
    options = {"partitions": 2, "workers": 2, "out": out, **JOBS[job], **options}
    if job == "map":
        return laminar.map_partitions(identity, {"rows": source}, **options)
    return laminar.run_shuffle(source, **options)


def check_training_rows(found, rows):
    expected = rows.drop_columns(["label"])
    assert found.sort_by("id").select(expected.column_names).equals(expected)
    assert found.field("grid").metadata == rows.field("grid").metadata


def training_cases():
    in_ci = [("sort", "in.parquet", "arrow"), ("seed", "stream.arrow", "parquet")]
    for case in product(JOBS, ["in.parquet", "stream.arrow", None], ["parquet", "arrow"]):
        yield pytest.param(*case, marks=pytest.mark.slow if case in in_ci else pytest.mark.nightly)


@pytest.mark.parametrize(("job", "name", "output_format"), list(training_cases()))
def test_training_data_survives_batch_jobs(tmp_path, job, name, output_format):
    rows = training_rows(60, random.Random(f"{job} {name} {output_format}"))
    source = write(rows, tmp_path / name) if name else rows
    run(job, source, tmp_path / "out", output_format=output_format)
    parts = [
        pq.read_table(path) if output_format == "parquet" else pa.ipc.open_file(path).read_all()
        for path in (tmp_path / "out").rglob(f"*.{output_format}")
    ]
    check_training_rows(pa.concat_tables(parts), rows)


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["in.parquet", "stream.arrow"])
def test_training_data_survives_a_streaming_job(tmp_path, name):
    rows = training_rows(60, random.Random(name))
    job = flow.read(flow.files(write(rows, tmp_path / name))).write(flow.parquet(tmp_path / "out"))
    flow.run(job, store=str(tmp_path / "state"), workers=1)
    check_training_rows(pq.read_table(tmp_path / "out"), rows)


@pytest.mark.nightly
@pytest.mark.fresh_processes
@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize(("kind", "repeated"), [("image", False), ("text", True), ("audio", False)])
def test_a_worker_stays_within_its_memory_limit(tmp_path, kind, repeated, job):
    wide_bytes, limit = (MIB // 4 if repeated else 2 * MIB), 128 * MIB
    shape = {"narrow": 50_000, "wide": 500 * MIB // wide_bytes, "wide_bytes": wide_bytes}
    rows = skewed_rows(kind, random.Random(job), repeated=repeated, **shape)
    rows = rows.add_column(0, "label", pa.array([number % 3 for number in range(len(rows))]))
    source = write(rows, tmp_path / "in.parquet", write_batch_size=1)
    summary = run(job, source, tmp_path / "out", workers=1, memory_limit_bytes=limit)
    assert summary.rows == len(rows)
    assert summary.peak_rss_bytes <= limit + FIXED_PART_BYTES


@pytest.mark.parametrize("encoding", ["PLAIN", "DELTA_BYTE_ARRAY", "DELTA_LENGTH_BYTE_ARRAY"])
def test_a_small_row_group_is_one_batch_in_any_encoding(encoding, tmp_path):
    rows = pa.record_batch({"name": list(map(str, range(20_000)))})
    path = tmp_path / "names.parquet"
    pq.write_table(pa.table(rows), path, use_dictionary=False, column_encoding=encoding)
    with pa.OSFile(str(path)) as raw:
        assert list(file_batches(raw, pq.ParquetFile(raw), None, 1 << 20)) == [rows]
