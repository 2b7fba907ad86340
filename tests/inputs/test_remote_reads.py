"""The requests with which tasks read from S3."""

import io
import time
from itertools import chain
from threading import Barrier

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.report import diagnosis
from laminar.batch.scheduling import task_sizes
from laminar.errors import InputError
from laminar.io.read.access.read_ahead import ReadAhead
from laminar.storage.cloud import conditional_reads
from tests.batch.report.test_report import overview_in
from tests.inputs.test_object_storage import (
    DAYS,
    PATHS,
    ROWS,
    TOTAL,
    lake,
    minio,
    pytestmark,
    reads_rows,
)
from tests.interop.test_minio import PASSWORD, USER
from tests.query.workers import run

__all__ = ["lake", "minio", "pytestmark"]


def put(lake, key, data):
    if isinstance(data, pa.Table):
        pq.write_table(data, file := io.BytesIO())
        data = file.getvalue()
    lake.minio.s3.put_object(Bucket=lake.bucket, Key=key, Body=data)


def total(context, **options):
    return context.sql("select sum(id) from t", **options).read_all()[0][0].as_py()


@pytest.mark.parametrize("where", [None, "id >= 0"])
def test_a_known_small_file_takes_one_conditional_request_until_it_changes(lake, where):
    for number in range(20):
        put(lake, f"small/{number}.parquet", pa.table({"id": [number]}))
    put(lake, "small/_SUCCESS", b"")
    with laminar.Context({"t": f"s3://{lake.bucket}/small"}, workers=1, where=where) as context:
        total(context)
        lake.relay.requests.clear()
        assert total(context) == 190
        reads = [request for request in lake.relay.requests if request.target.endswith(".parquet")]
        assert [(read.method, "if-match" in read.headers) for read in reads] == [("GET", True)] * 20
        put(lake, "small/0.parquet", pa.table({"id": [10]}))  # the size stays
        assert total(context) == 200


def test_both_clients_find_the_same_files_under_odd_keys(lake):
    names = ["a b", "ü", "50%", "%41", "a+b", "a#b", "[x]", "~'\"&", "a\\b", "d.parquet/e", "t\tb"]
    with laminar.Context({"t": f"s3://{lake.bucket}/odd"}, workers=1) as context:
        for placeholder in ("odd/", "odd/d.parquet/"):
            put(lake, placeholder, b"")
        for number, name in enumerate(names):
            put(lake, f"odd/{name}.parquet", pa.table({"id": [1 << number]}))
            assert total(context) == (2 << number) - 1, name


@pytest.mark.parametrize("path", PATHS)
def test_arrow_reads_in_a_fork_and_notices_a_change(lake, monkeypatch, path):
    def intercept(request):
        if is_changing and reads_rows(request):
            lake.put(2, 0)
        is_refused = "object_store" in request.headers["user-agent"]
        return ("403 Forbidden", b"") if is_refused else None

    monkeypatch.setattr(conditional_reads, "claim_obstore", lambda: False)
    lake.relay.intercept, is_changing = intercept, False
    assert lake.total(path) == TOTAL
    is_changing = True
    with pytest.raises(InputError, match=r"day=2/0\.parquet: changed since"):
        lake.total(path)


@pytest.mark.parametrize("where", [None, {"t": "id >= 0"}])
@pytest.mark.parametrize("tasks", [1, 2])
def test_one_thread_has_requests_in_flight_across_files_and_for_its_next_task(
    lake, monkeypatch, where, tasks
):
    def intercept(request):
        if reads_rows(request):
            together.wait()

    monkeypatch.setattr(task_sizes, "task_count", lambda *_: tasks)
    monkeypatch.setattr("laminar.query.tasks.builder.task_count", lambda *_: tasks)
    together, lake.relay.intercept = Barrier(DAYS, timeout=30), intercept
    found = run("select sum(id) from t", {"t": lake.uri}, workers=1, where=where)
    assert (found.table[0][0].as_py(), found.sizes[0].tasks) == (TOTAL, tasks)
    assert not together.broken


@pytest.mark.parametrize("limit_bytes", [0, 300_000, 700_000])
@pytest.mark.parametrize("kind", ["parquet", "csv", "jsonl"])
def test_reading_ahead_keeps_its_limit_and_changes_no_row(lake, monkeypatch, kind, limit_bytes):
    class Limited(ReadAhead):
        def __init__(self, splits, columns, _):
            super().__init__(splits, columns, limit_bytes)

        def take(self, split, index):
            held = chain.from_iterable(future.result()[:1] for _, future in self._started.values())
            peaks.append(sum(len(data) for _, data in held))
            return super().take(split, index)

    peaks, uri = [], lake.uri
    monkeypatch.setattr("laminar.io.read.readers.ReadAhead", Limited)
    if kind != "parquet":
        head, line = ("id\n", "{}\n") if kind == "csv" else ("", '{{"id": {}}}\n')
        for day in range(2 * DAYS):
            ids = range(day, DAYS * ROWS, 2 * DAYS)
            put(lake, f"text/{day}.{kind}", (head + "".join(map(line.format, ids))).encode())
        uri = f"s3://{lake.bucket}/text"
    found = run("select sum(id) from t", {"t": uri}, workers=1, where={"t": "id >= 0"})
    assert found.table[0][0].as_py() == TOTAL
    assert limit_bytes / 3 <= max(peaks) <= limit_bytes


@pytest.mark.parametrize("kind", ["sql", "map", "shuffle"])
def test_the_report_names_a_slow_store(lake, tmp_path, monkeypatch, kind):
    monkeypatch.setattr(diagnosis, "OVERHEAD_MIN_S", 600)
    lake.relay.intercept = lambda request: time.sleep(3 * reads_rows(request))
    uri, report = lake.uri.replace("//", f"//{USER}:{PASSWORD}@"), tmp_path / "job.html"
    options = {"out": tmp_path / "out", "workers": 1, "report": report, "where": "day = 1"}
    if kind == "sql":
        laminar.sql("select sum(id) from t", {"t": uri}, **options | {"where": None})
    elif kind == "map":
        laminar.map_partitions(lambda t: t, {"t": uri}, by="id", **options)
    else:
        laminar.run_shuffle(uri, by="id", **options)
    assert f"limited by the object store (s3://{lake.bucket})" in overview_in(report)["limit"]
    assert PASSWORD not in report.read_text()
