"""Invariant: fields that fit the memory limit are read; others are refused in bounded memory."""

import json
import re
from functools import partial

import pyarrow as pa
import pytest

import laminar
from laminar import flow
from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.io.read.text.json_fields import SPARSE_NOTE
from tests.io.read.generated import read_as_job
from tests.io.test_input_options import read

COUNT = 3_400
SHAPES = {
    "nested": lambda ids: [{"id": n, "likes": {f"u{n}": 1}} for n in ids],
    "top level": lambda ids: [{"id": n, f"u{n}": 1} for n in ids],
    "pairs": lambda ids: [{"id": n, "likes": {f"r{n // 70}": {f"c{n % 70}": 1}}} for n in ids],
    "one list": lambda ids: [{"id": 0, "likes": [{f"u{n}": 1} for n in ids]}],
}


def write(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.fixture
def pool():
    """Measures Arrow's allocations. It is kept, because buffers may outlive the test."""
    before = pa.default_memory_pool()
    POOLS.append(pa.proxy_memory_pool(before))
    pa.set_memory_pool(POOLS[-1])
    yield POOLS[-1]
    pa.set_memory_pool(before)


POOLS = []


@pytest.mark.sampled
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.slow
def test_keys_that_are_data_are_refused(tmp_path, pool, shape):
    write(tmp_path / "x.jsonl", SHAPES[shape](range(40_000)))
    where = "at the top level" if shape == "top level" else "in column 'likes'"
    with pytest.raises(InputError, match=rf"x\.jsonl: up to line .* most {where}.*`select`"):
        read(tmp_path)
    assert pool.max_memory() < 64 << 20


@pytest.mark.slow
def test_other_columns_can_be_selected(tmp_path, pool):
    rows = [row | {"tags": [{"a": 0.5}]} for row in SHAPES["nested"](range(COUNT))]
    write(tmp_path / "x.jsonl", rows)
    found = read_as_job(tmp_path, select=("id", "tags"))[1]
    assert found == [{"id": n, "tags": [{"a": 0.5}]} for n in range(COUNT)]
    assert pool.max_memory() < 64 << 20


def plan(folder, limit_mib):
    out, limit = folder.parent / "out", limit_mib << 20
    return make_plan(
        JobSpec(inputs=(str(folder),), by=("id",), out=out, workers=1, memory_limit_bytes=limit)
    )


@pytest.mark.sampled
@pytest.mark.parametrize("files", [1, 3])
@pytest.mark.slow
def test_the_memory_limit_that_the_error_names_is_the_least_that_is_accepted(tmp_path, files):
    for number in range(files):
        write(tmp_path / f"{number}.jsonl", SHAPES["nested"](range(number, 7_000, files)))
    with pytest.raises(InputError, match="most in column 'likes'") as caught:
        plan(tmp_path, 64)
    assert ("and the files before it" in str(caught.value)) == (files > 1)
    needed = int(re.search(r"`memory_limit_bytes` (\d+)MiB", str(caught.value))[1])
    assert plan(tmp_path, needed).notes.count(SPARSE_NOTE) == 1
    with pytest.raises(InputError, match="distinct fields"):
        plan(tmp_path, needed - 1)
    assert len(read(tmp_path, select=("id",))[0]) == 7_000


def without_nulls(value):
    if isinstance(value, dict):
        return {key: without_nulls(it) for key, it in value.items() if it is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


@pytest.mark.sampled
@pytest.mark.parametrize("form", ["lines", "array", "after the sample", "selected", "bad row"])
@pytest.mark.parametrize("in_list", [False, True])
@pytest.mark.slow
def test_sparse_fields_keep_their_values(tmp_path, monkeypatch, form, in_list):
    objects = [{f"u{n}": (n, str(n), 0.5)[n % 3] for n in range(k, COUNT, 20)} for k in range(20)]
    rows = [{"id": n, "m": [it] if in_list else it} for n, it in enumerate(objects)]
    path, options = tmp_path / "x.jsonl", {}
    write(path, rows)
    if form == "array":
        path.write_text(json.dumps(rows, indent=1))
    elif form == "bad row":
        path.write_text(path.read_text() + "{oops\n")
        options = {"bad_rows": str(tmp_path / "bad")}
    elif form == "selected":
        write(path, [row | {"other": row["m"]} for row in rows])
        options = {"select": ("id", "m")}
    if form in ("after the sample", "selected"):
        monkeypatch.setattr("laminar.io.read.footers.SAMPLE_BYTES", 4_000)
    _, found, notes = read_as_job(path, **options)
    assert without_nulls(found) == rows
    assert SPARSE_NOTE in notes
    assert ("bad rows skipped: 1," in str(notes)) == (form == "bad row")


@pytest.mark.nightly
def test_sparse_rows_are_read_in_bounded_memory(tmp_path, pool):
    path, count = tmp_path / "x.jsonl", 30_000
    write(path, [{"id": n, f"u{n % 500}": 1} for n in range(count)])
    source, _ = flow.files(path).planned()
    batches = source.read(dict.fromkeys(source.splits()))
    assert sum(len(it["u7"].drop_null()) for *_, it in batches) == count // 500
    assert pool.max_memory() < 100 << 20


@pytest.mark.slow
def test_wide_rows_are_read(tmp_path):
    rows = [{"id": n, "wide": {f"f{it}": n for it in range(COUNT)}} for n in range(2)]
    write(tmp_path / "x.jsonl", rows)
    assert read_as_job(tmp_path)[1] == rows


@pytest.mark.nightly
@pytest.mark.fresh_processes
@pytest.mark.parametrize("job", ["shuffle", "map", "sql"])
def test_a_job_on_ids_as_keys_stays_within_its_memory_limit(tmp_path, job):
    if job == "sql":
        pytest.importorskip("datafusion", reason="NOT TESTED: pip install datafusion")
    write(path := tmp_path / "x.jsonl", SHAPES["nested"](range(4000)))
    run = {
        "shuffle": partial(laminar.run_shuffle, path, by="id"),
        "map": partial(laminar.map_partitions, lambda t: t, {"t": path}, by="id"),
        "sql": partial(laminar.sql, "select * from t", {"t": path}),
    }[job]
    done = run(out=tmp_path / "out", workers=1, memory_limit_bytes=128 << 20)
    assert done.rows == 4000
    assert done.peak_rss_bytes <= (128 << 20) + FIXED_PART_BYTES
