"""``flow.folder`` on a prefix or a table in MinIO."""

import math
import re
import signal
import subprocess
import sys
import time
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import CommitProperties, DeltaTable, Transaction, write_deltalake

from laminar import flow
from laminar.errors import InputError, OutputError
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.watching import file_filter, lanes, remote_watcher
from laminar.flow.connectors.watching import source as watching
from laminar.io.read.tables.delta_transactions import transaction_versions
from laminar.storage.cloud.clients import delta_options, iceberg_properties
from laminar.storage.cloud.request_threads import all_results
from tests.flow.interrupting import output
from tests.inputs.readers import Stream, poll_at_once
from tests.inputs.test_object_storage import pytestmark
from tests.inputs.test_watched_changes import name_for
from tests.interop.test_minio import PASSWORD, STATIC, USER, minio
from tests.io.read.generated import read_as_job
from tests.storage.aws_profiles import only_profile
from tests.storage.relay import RESET, Relay

__all__ = ["minio", "pytestmark"]

GUIDE = Path(__file__).parents[2] / "docs/guides/streaming.md"


class Bucket:
    def __init__(self, s3, relay):
        self.s3, self.relay, self.name = s3, relay, uuid4().hex
        self.uri = f"s3://{self.name}"
        s3.create_bucket(Bucket=self.name)

    def put(self, key, text):
        self.s3.put_object(Bucket=self.name, Key=key, Body=text.encode())

    def append(self, table, *ids):
        rows = pa.table({"id": ids, "p": [f"a {number % 2}" for number in ids]})
        options = delta_options(uri := f"{self.uri}/{table}")["storage_options"]
        write_deltalake(uri, rows, mode="append", partition_by="p", storage_options=options)

    def delta(self, table):
        return DeltaTable(**delta_options(f"{self.uri}/{table}"))


@pytest.fixture
def bucket(minio, monkeypatch, tmp_path):
    poll_at_once(monkeypatch)
    with Relay(minio.address) as relay:
        only_profile(monkeypatch, tmp_path, f"endpoint_url = {relay.url}\n{STATIC}")
        yield Bucket(minio.s3, relay)


def test_an_object_with_an_earlier_time_and_name_is_read_once(bucket, tmp_path):
    slow = {"Bucket": bucket.name, "Key": "in/a.csv"}
    slow["UploadId"] = bucket.s3.create_multipart_upload(**slow)["UploadId"]
    part = {
        "PartNumber": 1,
        "ETag": bucket.s3.upload_part(**slow, PartNumber=1, Body=b"id\n1\n")["ETag"],
    }
    stream = Stream(flow.folder(f"{bucket.uri}/in"), tmp_path / "state", workers=2)
    assert stream.ids() == []
    bucket.put("in/z.csv", "id\n2\n")
    assert stream.ids() == [2]
    bucket.s3.complete_multipart_upload(**slow, MultipartUpload={"Parts": [part]})
    listing = remote_watcher.objects_below

    def as_on_s3(uri):  # MinIO gives an upload the time of its end
        return listing(uri) | {"a.csv": (5, 1)}

    with patch.object(remote_watcher, "objects_below", as_on_s3):
        assert stream.ids() == [1]
        stream.restart(3)
        assert stream.ids() == []
    assert stream.ids() == []


def test_only_new_content_under_a_known_name_is_read_again(bucket, tmp_path):
    stream = Stream(flow.folder(bucket.uri), tmp_path / "state")
    for text, expected in (("1", [1]), ("1", []), ("22", [22]), ("22\n3", [3])):
        bucket.put("a.csv", f"id\n{text}\n")
        assert stream.ids() == expected


def test_the_logs_of_spark_and_hudi_are_found_above_a_partition(bucket, tmp_path):
    for number, name in enumerate(["t/p=a b/0.csv", "t/p=a b/1.csv", "h/p=1/0.csv"]):
        bucket.put(name, f"id\n{number}\n")
    bucket.put("t/_spark_metadata/0", 'v1\n{"path": "s3a://lake/t/p=a%20b/1.csv"}')
    bucket.put("h/.hoodie/hoodie.properties", "hoodie.table.name=h")
    for path in ("t", "t/p=a%20b", "t/p=a%20b/*.csv", "t/*/*.csv"):
        assert [row["id"] for row in read_as_job(f"{bucket.uri}/{path}")[1]] == [1]
    for path in ("h", "h/p=1", "h/p=1/0.csv"):
        with pytest.raises(InputError, match="belongs to a Hudi table"):
            read_as_job(f"{bucket.uri}/{path}")
    for path in ("t/p=a%20b", "h/p=1"):
        with pytest.raises(InputError, match="has the commit log"):
            Stream(flow.folder(f"{bucket.uri}/{path}"), tmp_path / "state")


def test_objects_are_found_as_by_a_shuffle(bucket, tmp_path, caplog):
    names = ["day=1/a b.csv", "day=1/100%.csv", "day=2/ü+#?.csv", "day=2/x/y.csv"]
    others = ["_temporary/a.csv", "day=1/.a.csv", "day=1/README.txt", "day=1/_SUCCESS"]
    for number, name in enumerate(names + others):
        bucket.put(f"in/{name}", f"id\n{number}\n")
    for key in ("in/day=3/", "in/day=2/empty.csv"):
        bucket.put(key, "")
    bucket.put("inside/a.csv", "id\n9\n")
    uri = f"s3://{USER}:{PASSWORD}@{bucket.name}/in/"
    stream = Stream(flow.folder(uri), tmp_path / "state")
    assert stream.poll().sort_by("id").to_pydict() == {"id": [0, 1, 2, 3], "day": [1, 1, 2, 2]}
    assert PASSWORD not in caplog.text + str(stream.positions)
    stream.restart(source=flow.folder(f"{bucket.uri}/in"))
    assert stream.ids() == []


def test_a_wrong_address_is_refused(bucket):
    bucket.put("a.csv", "id\n1\n")
    for rest, reason in {
        "x": "bucket does not exist",
        "x/in": "bucket does not exist",
        "/a.csv": "not a folder",
        "/*.csv": "wildcards",
    }.items():
        with pytest.raises(InputError, match=reason):
            flow.folder(bucket.uri + rest).planned()


def test_every_kind_of_request_fails_once(bucket, tmp_path):
    def intercept(request):
        key = request.method, request.target, request.headers.get("range")
        return RESET if next(seen.setdefault(key, count())) == 0 else None

    for number in range(3):
        bucket.put(f"in/{number}.csv", f"id\n{number}\n")
    stream = Stream(flow.folder(f"{bucket.uri}/in"), tmp_path / "state")
    seen, bucket.relay.intercept = {}, intercept
    assert stream.ids() == [0, 1, 2]


@pytest.mark.parametrize("prefix", ["lake/t", "lake", "lake/t/p=a%25200"])
def test_a_delta_table_is_followed_by_its_log(bucket, tmp_path, prefix):
    def wanted(*ids):
        return [number for number in ids if "=" not in prefix or number % 2 == 0]

    bucket.append("lake/t", 0, 1)
    stream = Stream(flow.folder(f"{bucket.uri}/{prefix}"), tmp_path / "state", workers=2)
    assert stream.ids() == wanted(0, 1)
    bucket.append("lake/t", 2, 3)
    bucket.delta("lake/t").optimize.compact()
    bucket.append("lake/t", 4)
    bucket.append("lake/t", 5)
    first = stream.ids(1)
    stream.restart(3)
    assert sorted(first + stream.ids()) == wanted(2, 3, 4, 5)
    bucket.delta("lake/t").delete("id = 4")
    with pytest.raises(InputError, match="updates or deletes rows"):
        stream.poll()


def test_an_iceberg_table_is_followed_by_its_version_hint(bucket, tmp_path, catalog):
    def commit(change, number):
        change(pa.table({"id": [number]}))
        bucket.put("t/metadata/version-hint.text", table.metadata_location.rpartition("/")[2])

    catalog.properties |= iceberg_properties(bucket.uri)
    table = catalog.create_table("shop.t", pa.schema({"id": pa.int64()}), f"{bucket.uri}/t")
    commit(table.append, 1)
    stream = Stream(flow.folder(f"{bucket.uri}/t", skip_changes=True), tmp_path / "state")
    assert stream.ids() == [1]
    commit(table.overwrite, 2)
    commit(table.append, 3)
    assert stream.ids() == [3]


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("old", [300, pytest.param(100_000, marks=pytest.mark.nightly)])
def test_objects_that_were_read_cost_only_one_listing(bucket, tmp_path, old):
    all_results(
        lambda number: bucket.put(f"in/{number % 100}/old-{number}.csv", f"id\n{number}\n"),
        range(old),
        4,
    )
    job = flow.read(flow.folder(f"{bucket.uri}/in")).write(flow.parquet(tmp_path / "out"))
    flow.run(job, workers=2, store=tmp_path / "state", available_now=True)
    bucket.put("in/new.csv", f"id,added\n{old},x\n")
    bucket.relay.requests.clear()
    flow.run(job, workers=3, store=tmp_path / "state", available_now=True)
    paths = [request.target.partition("?")[0] for request in bucket.relay.requests]
    assert not any("old-" in path for path in paths)
    assert len(paths) <= old / 1000 + 25
    assert sorted(output(tmp_path / "out")["id"].to_pylist()) == list(range(old + 1))


@pytest.mark.fresh_processes
def test_the_scheduled_job_of_the_guide_runs_three_times_with_a_kill(bucket, tmp_path):
    def arrive(name, *times):
        lines = (f"north,{minute},2026-01-14T{hour}:{minute}:00Z\n" for hour, minute in times)
        bucket.put(f"orders/{name}.csv", "shop,amount,time\n" + "".join(lines))

    def totals():
        return (
            pa.table(bucket.delta("sales").scan())
            .drop_columns("shop")
            .sort_by("window")["total"]
            .to_pylist()
        )

    def kill_in_commit(request):
        if request.method == "PUT" and "_delta_log" in request.target:
            driver.kill()
            return RESET
        return None

    section = GUIDE.read_text().partition("## Scheduled runs")[2].replace("s3://lake", bucket.uri)
    code, line = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
    (tmp_path / "sales.py").write_text(code)
    command = [sys.executable, "-m", "laminar.cli", *line.split()[1:]]
    arrive("b", (10, 10), (10, 20), (11, 30))
    subprocess.run(command, cwd=tmp_path, check=True)
    assert totals() == [30]
    arrive("a", (11, 40), (12, 50))
    bucket.relay.intercept = kill_in_commit
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE) as driver:
        assert driver.wait() == -signal.SIGKILL
    bucket.relay.intercept = lambda _: None
    arrive("c", (13, 15), (12, 55))
    subprocess.run([*command, "--workers=3"], cwd=tmp_path, check=True)
    assert totals() == [30, 70, 105]
    version = bucket.delta("sales").version()
    subprocess.run(command, cwd=tmp_path, check=True)
    assert bucket.delta("sales").version() == version


def test_the_transactions_of_all_writers_cost_less_than_loading_the_table(bucket):
    uri, expected = f"{bucket.uri}/t", {}
    options = {"mode": "append", "storage_options": delta_options(uri)["storage_options"]}
    for version, writer in enumerate("abcdab"):
        once = CommitProperties(app_transactions=[Transaction(writer, version)])
        write_deltalake(uri, pa.table({"id": [1]}), commit_properties=once, **options)
        expected[writer] = version
        if writer == "d":
            bucket.delta("t").create_checkpoint()
        bucket.relay.requests.clear()
        bucket.delta("t")
        loading = len(bucket.relay.requests)
        bucket.relay.requests.clear()
        assert transaction_versions(uri, version, [*"abcd"]) == expected
        assert len(bucket.relay.requests) <= loading


def test_an_object_that_a_pattern_hides_is_not_forgotten(bucket, tmp_path, monkeypatch):
    bucket.put("a.csv", "id\n1\n")
    bucket.put("b.csv", "id\n2\n")
    stream = Stream(flow.folder(bucket.uri), tmp_path / "state")
    assert stream.ids() == [1, 2]
    clock = SimpleNamespace(**vars(time))
    clock.time = count(0, lanes.REMEMBERED_S + 1).__next__
    monkeypatch.setattr(watching, "time", clock)
    for pattern in ("a*", "a*", None):
        stream.restart(source=flow.folder(bucket.uri, pattern=pattern))
        assert stream.ids() == []


def test_a_watched_prefix_may_be_inside_a_parquet_sink(bucket, tmp_path):
    job = flow.read(flow.folder(f"{bucket.uri}/data/in")).write(flow.parquet(f"{bucket.uri}/data"))
    flow.run(job, workers=1, store=tmp_path, available_now=True)
    bucket.put("data/in/a.csv", "id\n1\n")
    flow.run(job, workers=1, store=tmp_path, available_now=True)
    (file,) = bucket.s3.list_objects_v2(Bucket=bucket.name, Prefix="data/0")["Contents"]
    content = bucket.s3.get_object(Bucket=bucket.name, Key=file["Key"])["Body"].read()
    assert pq.read_table(pa.BufferReader(content)).to_pylist() == [{"id": 1}]


def test_hosts_with_equal_jobs_share_a_table_under_different_names(bucket, tmp_path, monkeypatch):
    mounted = tmp_path / "mounted"
    job = flow.read(flow.folder(mounted / "in")).write(flow.delta(f"{bucket.uri}/t"))
    for number, host in enumerate(["eu", "us", "eu", "restarted-eu"]):
        disk, notes = tmp_path / host[-2:], []
        (disk / "in").mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(disk.rename(mounted))
        Path(f"in/{number}.csv").write_text(f"id\n{number}\n")
        with patch("platform.node", return_value=host):
            if host == "us":  # under the same name, it could be "eu" after the loss of its store
                with pytest.raises(OutputError, match="another job, give it another name"):
                    flow.run(job, workers=1, available_now=True)
            name = "us" if host == "us" else "job"
            flow.run(job, name=name, workers=1, available_now=True, on_event=notes.append)
        mounted.rename(disk)
        assert "warning" not in "".join(notes)
    assert sorted(pa.table(bucket.delta("t").scan())["id"].to_pylist()) == [0, 1, 2, 3]


def test_a_former_output_below_the_prefix_is_skipped(bucket, tmp_path, caplog):
    source, outputs = flow.folder(f"{bucket.uri}/in"), Outputs(excluded={})
    bucket.put("in/out/a.csv", "id\n1\n")
    bucket.put("in/outer.csv", "id\n2\n")
    for places in ((f"{bucket.uri}/in/out",), ()):
        assert Stream(source, tmp_path, outputs=outputs._replace(places=places)).ids() == [2]
        assert ("out/ is skipped" in caplog.text) == (not places)


@pytest.mark.parametrize("workers", [1, 2])
def test_a_running_job_names_a_rotated_object(workers, bucket, tmp_path):
    current, rotated = name_for(0, "current"), name_for(1, "day")
    bucket.put(f"in/{current}", "id\n1\n")
    stream = Stream(flow.folder(f"{bucket.uri}/in"), tmp_path / "state", workers)
    assert stream.ids() == [1]
    checkpointed = dict(stream.positions)
    bucket.put(f"in/{rotated}", "id\n1\n")
    bucket.put(f"in/{current}", "id\n22\n")
    with pytest.raises(InputError, match=f"{rotated} has the content of {current}"):
        stream.poll()
    stream.positions = checkpointed
    stream.restart(workers, flow.folder(f"{bucket.uri}/in", on_repeat="skip"))
    assert stream.ids() == [22]


def test_objects_are_filtered_and_a_moved_one_is_skipped(bucket, tmp_path, monkeypatch):
    source = flow.folder(f"{bucket.uri}/in", pattern="a*", min_age_s=600, on_repeat="read")
    outputs = Outputs(places=(f"{bucket.uri}/in/out",))
    for number, key in enumerate(["a.csv", "b.csv", "out/a.csv"]):
        bucket.put(f"in/{key}", f"id\n{number}\n")
    stream = Stream(source, tmp_path / "state", workers=2, outputs=outputs)
    assert stream.ids() == []
    monkeypatch.setattr(file_filter, "time", SimpleNamespace(time=lambda: math.inf))
    assert stream.ids() == [0]
    bucket.put("in/done/a.csv", "id\n0\n")
    bucket.s3.delete_object(Bucket=bucket.name, Key="in/a.csv")
    assert stream.ids() == []
    stream.restart()
    assert stream.ids() == []
    bucket.put("in/a.csv", "id\n0\n")
    assert stream.ids() == [0]
    with patch.object(remote_watcher, "objects_below", return_value={}):
        stream.restart()
        assert stream.ids() == []
    assert stream.ids() == []  # objects that were only hidden have kept their times
