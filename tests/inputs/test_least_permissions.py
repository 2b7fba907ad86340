"""Invariant: the manual's permissions for the prefixes that a job names are enough for that job.

MinIO enforces the manual's policy. For Google and Azure, a relay refuses what their documentation
says such credentials cannot do. Each location is a whole prefix, so nothing above it is permitted.
"""

import json
import multiprocessing
import re
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import parse_qsl, unquote, urlsplit
from uuid import uuid4

import pyarrow as pa
import pytest

import laminar
from laminar import flow
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.read.discovery import find_sources
from laminar.io.read.listing import has_prefix
from laminar.io.write.block_files import block_folder, write_block
from laminar.repartition.coordinator.job import run_job
from tests.inputs.clouds import parquet, pytestmark
from tests.inputs.readers import Stream, poll_at_once
from tests.interop.servers import requires
from tests.interop.test_minio import minio
from tests.query.workers import run
from tests.repartition.stopping import stop_at_first_checkpoint
from tests.storage.aws_profiles import only_profile

__all__ = ["minio", "pytestmark"]


class Minio:
    def __init__(self, request):
        self._server, self._patch, self._home = map(
            request.getfixturevalue, ("minio", "monkeypatch", "tmp_path")
        )
        self.bucket, self.excessive = uuid4().hex, []
        self._server.s3.create_bucket(Bucket=self.bucket)

    def allow(self, *prefixes, may_write=True):
        profile = self._server.limited_profile(self.bucket, prefixes, may_write=may_write)
        only_profile(self._patch, self._home, profile)

    def uri(self, path):
        return f"s3://{self.bucket}/{path}"

    def put(self, key, data):
        self._server.s3.put_object(Bucket=self.bucket, Key=key, Body=data)

    def names(self, prefix):
        page = self._server.s3.list_objects_v2(Bucket=self.bucket, Prefix=prefix)
        return [item["Key"] for item in page.get("Contents", ()) if not item["Key"].endswith("/")]


class Guarded:
    """``excessive`` has the requests for a bucket's properties or for an access list."""

    def __init__(self, cloud, refusal):
        self._cloud, self._refusal, self.excessive = cloud, refusal, []
        self.bucket, self.uri, self.put, self.names = (
            cloud.bucket,
            cloud.uri,
            cloud.put,
            cloud.names,
        )

    def allow(self, *prefixes, may_write=True):
        def intercept(request):
            if request.target == "/token" or "upload_id=" in request.target:
                return None
            if (key := self._key(request)) is None:
                self.excessive.append(request.target)
            is_below = key is not None and key.startswith(tuple(it and f"{it}/" for it in prefixes))
            is_allowed = is_below and (may_write or request.method in ("GET", "HEAD"))
            if is_allowed and "startFrom=" in request.target:
                return _listing_from(self._cloud.relay, request)
            return None if is_allowed else self._refusal

        self._cloud.relay.intercept = intercept

    def _key(self, request):
        """The object or prefix that a request is for; None if it is for more than objects."""
        target = urlsplit(request.target)
        query = dict(parse_qsl(target.query, keep_blank_values=True))
        path = unquote(target.path).partition(f"/{self.bucket}")[2]
        if query.get("action") == "getAccessControl":
            return None
        if "/storage/v1/" in target.path:
            if path == "/o":
                return query.get("prefix") or query.get("name") or _name_in(request.body)
            return path.removeprefix("/o/") or None
        if query.get("comp") == "batch":  # each of its requests is authorized by itself
            return unquote(request.body.decode()).partition(f"/{self.bucket}/")[2]
        if "delete" in query:
            return request.body.decode().partition("<Key>")[2]
        is_listing = query.keys() & {"list-type", "uploads"} or query.get("comp") == "list"
        return path[1:] or (query.get("prefix", "") if is_listing else None)


def _listing_from(relay, request):
    """Azurite ignores ``startFrom``, by which ``deltalake`` finds new commits."""
    start = dict(parse_qsl(urlsplit(request.target).query))["startFrom"].encode()
    with closing(HTTPConnection(*relay.upstream)) as connection:
        connection.request("GET", request.target, headers=request.headers)
        page = connection.getresponse().read()
    entry = rb"<Blob><Name>(.*?)</Name>.*?</Blob>"
    return "200 OK", re.sub(entry, lambda found: found[0] * (found[1] >= start), page)


def _name_in(body):
    return json.loads(body)["name"] if body else ""


@pytest.fixture(
    params=[pytest.param("minio", marks=requires("minio", "minio-server")), "google", "azure"]
)
def store(request):
    refusals = {
        "google": ("403 Forbidden", b'{"error": {"code": 403, "message": "Permission denied"}}'),
        "azure": ("403 Forbidden\r\nx-ms-error-code: AuthorizationPermissionMismatch", b""),
    }
    if request.param == "minio":
        found = Minio(request)
    else:
        found = Guarded(request.getfixturevalue(request.param), refusals[request.param])
    if request.param == "google":  # Delta tables do not support the fixture's federation
        request.getfixturevalue("google").gateway.is_public = True
    for day in (1, 2):
        found.put(f"in/day={day}/a.parquet", parquet(id=[day]))
    found.put("inside/a.parquet", parquet(id=[100]))
    yield found
    assert not found.excessive


def ids(source):
    return run("select id from t order by id", {"t": source}, workers=1).table["id"].to_pylist()


def test_reading(store):
    store.allow("in", "empty", may_write=False)
    for path in ("in", "in/", "in/*/*.parquet", "in/**/a.parquet"):
        assert ids(store.uri(path)) == [1, 2], path
    for path in ("in/day=2", "in/day=2/a.parquet"):
        assert ids(store.uri(path)) == [2], path
    assert all(file.tag for file in find_sources([store.uri("in")]))
    assert [has_prefix(store.uri(it)) for it in ("in", "in/day=3", "empty")] == [True, False, False]
    errors = {"in/day=3": "not found$", "empty": "not found as a folder", "inside": ": set |denied"}
    for path, message in errors.items():
        with pytest.raises(InputError, match=message):
            find_sources([store.uri(path)])


def test_a_whole_bucket_is_read_without_its_properties(cloud):
    guarded = Guarded(cloud, ("403 Forbidden", b""))
    guarded.allow("", may_write=False)
    assert not has_prefix(cloud.uri(""))
    with pytest.raises(InputError, match="no input files found"):
        find_sources([cloud.uri("")])
    cloud.put("in/a.parquet", parquet(id=[1]))
    assert has_prefix(cloud.uri(""))
    assert ids(cloud.uri("")) == ids(cloud.uri("*/*.parquet")) == [1]
    assert not guarded.excessive


WITHOUT_EXTRAS = """
import sys
sys.modules.update(dict.fromkeys(["azure", "botocore", "google.auth", "urllib3"]))
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.discovery import find_sources
print([InputFile(file.name).tail[-4:] for file in find_sources(sys.argv[1:])])
"""


def test_reading_needs_no_extra(store):
    store.allow("in", may_write=False)
    output = subprocess.check_output([sys.executable, "-c", WITHOUT_EXTRAS, store.uri("in")])
    assert output.decode().strip() == str([b"PAR1"] * 2)


def listed(uri):
    return [file.name for file in find_sources([uri])]


def staged(uri):
    with block_folder(uri) as folder:
        return len(listed(write_block(pa.table({"id": [7]}), folder=folder)))


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_fork_needs_no_other_permissions_on_azure(azure):
    guarded = Guarded(azure, ("403 Forbidden", b""))
    guarded.allow("in", "staging")
    azure.put("in/a.parquet", parquet(id=[1]))
    assert listed(azure.uri("in")) == [azure.uri("in/a.parquet")]  # starts the threads of obstore
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        assert pool.submit(listed, azure.uri("in")).result() == [azure.uri("in/a.parquet")]
        assert "not found" in str(pool.submit(listed, azure.uri("in/none")).exception())
        assert pool.submit(staged, azure.uri("staging")).result() == 1
    assert not azure.names("staging")
    assert not guarded.excessive


async def test_an_output_is_resumed_and_overwritten(store):
    store.put("big/a.parquet", parquet(id=range(2_000), row_group_size=100))
    store.allow("big", "in", "out")
    job = {"by": ("id",), "out": store.uri("out"), "workers": 1, "partitions": 2}
    big = job | {"inputs": (store.uri("big"),), "save_every_s": 0.01}
    await stop_at_first_checkpoint(JobSpec(**big))
    summary = await run_job(JobSpec(**big, resume=True))
    assert any(note.startswith("resumed: ") for note in summary.notes)
    await run_job(JobSpec(**job, inputs=(store.uri("in"),), overwrite=True))
    assert sum(name.endswith(".parquet") for name in store.names("out/")) == 2


def test_a_table_is_created_appended_to_and_replaced(store):
    def write(query, **options):
        options |= {"table": f"delta:{store.uri('t')}", "partition_by": "day", "workers": 1}
        laminar.sql(query, inputs={"t": store.uri("in")}, **options)

    store.allow("in", "t")
    write("select * from t")
    write("select id + 10 as id, day from t")
    write("select id + 20 as id, day from t where day = 2", replace_partitions=True)
    store.allow("t", may_write=False)
    assert ids(store.uri("t")) == [1, 11, 22]


def test_staging(store):
    store.allow("staging")
    with block_folder(store.uri("staging")) as folder:
        assert ids(write_block(pa.table({"id": [7]}), folder=folder)) == [7]
    with laminar.Context(staging=store.uri("staging"), workers=1) as context:
        context.sql("create table t as select 8 as id")
        assert context.sql("select id from t").read_all()["id"].to_pylist() == [8]
    assert store.names("staging/") == []


def test_a_report_of_bad_rows(store):
    store.put("text/a.csv", b"id\n1\n2,3\n")
    store.allow("text", "bad")
    options = {"inputs": {"t": store.uri("text")}, "bad_rows": store.uri("bad/rows.jsonl")}
    for _ in range(2):
        assert laminar.sql("select * from t", workers=1, **options).read_all().num_rows == 1
    assert store.names("bad/") == ["bad/rows.jsonl"]


@pytest.mark.parametrize("sink", [flow.parquet, flow.delta])
def test_a_stream_with_its_sink_and_store(store, sink):
    store.allow("in", "out", "state")
    job = flow.read(flow.files(store.uri("in"))).write(sink(store.uri("out")))
    for _ in range(2):
        flow.run(job, workers=1, store=store.uri("state"))
    assert ids(store.uri("out")) == [1, 2]


def test_a_followed_prefix(store, tmp_path, monkeypatch):
    poll_at_once(monkeypatch)
    store.allow("new", may_write=False)
    stream = Stream(flow.folder(store.uri("new")), tmp_path / "state")
    assert stream.ids() == []
    store.put("new/a.parquet", parquet(id=[3]))
    assert stream.ids() == [3]
