"""Secrets in URIs and settings reach nothing that a job stores or prints."""

import base64
import hashlib
import json
import logging
import random
import threading
import traceback
from contextlib import suppress
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import quote, unquote

import anyio
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.cli.main import main
from laminar.cluster.etcd.kv import EtcdKv
from laminar.config import EtcdConfig
from laminar.errors import ConfigError, InputError, KvUnavailableError, LaminarError
from laminar.flow.control.preparation import prepared
from laminar.io.location import display_name
from laminar.io.naming import CLAIM, MANIFEST
from laminar.io.read.plan import Rules
from laminar.repartition.coordinator.job import run_job
from laminar.repartition.manifest import Manifest
from laminar.repartition.scheduler import Received
from laminar.storage.opening import open_store
from tests.iceberg_catalog import catalog
from tests.repartition.stopping import stop_at_first_checkpoint
from tests.storage import moto_server

__all__ = ["catalog"]

MARK = "Zq7MarKeD5ecr3t"
"""Starts and ends each secret. No escaping changes it, and it is found in part of a secret too."""

SECRET = quote(f"{MARK}/+ @:=%é\"'?{MARK}", safe="")
LAKE = f"s3://key:{SECRET}@lake"
ROWS = pa.table({"id": range(8), "p": [0, 1] * 4})


def assert_no_secret(where, content):
    content = content if isinstance(content, bytes) else content.encode()
    mark = MARK.encode()
    in_base64 = [base64.b64encode(mark[shift : shift + 9]) for shift in range(3)]
    for form in (mark, mark.lower(), mark.hex().encode(), *in_base64):
        assert form not in content, where


def generated_uris(rng):
    """URIs with a secret, each with its location."""
    for _ in range(200):
        middle = "".join(rng.choices("/+=:%!$&,;é~ @?#*\"'\\", k=rng.randrange(5)))
        secret = f"{MARK}{middle}{MARK}"
        if rng.random() < 0.5 or "@" in secret:
            secret = quote(secret, safe=rng.choice(["", ":+="]))
        path = rng.choice(["", "/x", "/ada@example.org/x", "/a:b/c%20d", "/day=1/*.csv"])
        token = quote(secret, safe="")
        account = "raw@shop.dfs.core.windows.net"
        yield rng.choice(
            [
                (f"s3://key:{secret}@lake{path}", f"s3://lake{path}"),
                (f"S3A://k:{secret}@lake{path}?region=r", f"S3A://lake{path}?region=r"),
                (f"s3://lake{path}?secret_key={token}&region=r", f"s3://lake{path}?region=r"),
                (f"gs://key:{secret}@lake{path}", f"gs://lake{path}"),
                (
                    f"abfss://{account.replace('@', f':{secret}@')}{path}",
                    f"abfss://{account}{path}",
                ),
                (f"az://raw{path}?sv=1&se={rng.random()}&sig={token}", f"az://raw{path}"),
                (f"https://user:{token}@etcd:2379{path}", f"https://etcd:2379{path}"),
                (f"postgresql+psycopg://u:{token}@db{path}", f"postgresql+psycopg://db{path}"),
            ]
        )


def test_errors_name_the_location_and_no_secret():
    for uri, location in generated_uris(random.Random(1)):
        for form in (
            "{}",
            "cannot read {}: ask ada@example.org",
            "'{0}' is not {0}, or delta:{0}.",
        ):
            assert str(InputError(form.format(uri))) == form.format(location)
        assert display_name(uri) == location.partition("?")[0]


@pytest.mark.parametrize(
    "text", ["http://host:9000/ada@example.org", "s3://lake: ask ada@example.org", "a:b@c?token=1"]
)
def test_other_text_is_kept(text):
    assert str(ConfigError(text)) == text


def test_a_uri_with_one_slash_shows_no_secret():
    for uri, location in generated_uris(random.Random(2)):
        if not uri.startswith("postgresql"):
            text, expected = (f"/home/{it.replace('://', ':/', 1)}: none" for it in (uri, location))
            assert str(InputError(text)) == expected


@pytest.mark.parametrize("secret", ["a@b c", "a b@c d@e", "a@ b", "a/b@c d ", "a@b, c", "a@'b c"])
def test_a_secret_with_an_at_sign_and_a_space_is_removed(secret):
    uri = f"s3://key:{secret}@lake/in"
    assert str(InputError(f"{uri}: ask ada@example.org")) == "s3://lake/in: ask ada@example.org"
    assert display_name(uri) == "s3://lake/in"


@pytest.mark.parametrize(
    "call",
    [
        lambda path: shuffle("in", out="out", bad_rows=path),
        lambda path: laminar.sql("select * from t", {"t": "in"}, bad_rows=path),
        lambda path: shuffle("in", out="out", table=f"delta:{path}", dry_run=True),
        lambda path: flow.files("in", bad_rows=path),
        flow.delta,
        open_store,
    ],
)
def test_a_uri_with_one_slash_is_not_made_a_folder(call, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match=r"one slash after its scheme: s3:/lake/x \(write s3://"):
        call(Path(LAKE) / "x")
    assert not list(tmp_path.iterdir())


def test_a_local_folder_that_is_named_like_a_bucket_needs_a_dot(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("s3:/lake").mkdir(parents=True)
    with pytest.raises(ConfigError, match=r"write \./s3:/"):
        open_store("s3:/lake")
    assert str(open_store("./s3:/lake")) == str(tmp_path / "s3:/lake")


@pytest.mark.slow
def test_the_password_of_an_etcd_endpoint_is_sent_but_not_logged(caplog):
    seen = []

    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self):
            seen.append(self.headers["Authorization"])
            self.send_error(503)

    async def connect(port):
        config = EtcdConfig((f"http://u:{SECRET}@127.0.0.1:{port}",), request_timeout_s=1)
        async with EtcdKv("a", config):
            pass

    with HTTPServer(("127.0.0.1", 0), Proxy) as proxy, caplog.at_level(logging.INFO):
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        with pytest.raises(KvUnavailableError) as raised:
            anyio.run(connect, proxy.server_port)
        proxy.shutdown()
    assert_no_secret("the log", f"{caplog.text} {raised.value}")
    assert set(seen) == {f"Basic {base64.b64encode(f'u:{unquote(SECRET)}'.encode()).decode()}"}


@pytest.fixture(scope="module")
def server():
    with moto_server.MotoServer() as server:
        yield server


@pytest.fixture
def service(server, monkeypatch, tmp_path):
    """Has ``in/a.parquet``, and a CSV file with a bad row and a column that gets a note."""
    server.environment(monkeypatch)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", unquote(SECRET))
    monkeypatch.chdir(tmp_path)
    if not server.objects("in/"):
        pq.write_table(ROWS, "s3://lake/in/a.parquet", row_group_size=1)
        text = 'id,p,price\n1,1,"1,5"\n2\n3,1,"2,5"\n'
        server.client.put_object(Bucket="lake", Key="text/a.csv", Body=text)
        server.client.put_object(Bucket="lake", Key="text/empty.csv", Body="")
    return server


@pytest.fixture
def search(service, tmp_path, capfd, caplog):
    """Searches everything that was written, printed or logged for the secret."""

    def check_all():
        import fastavro

        assert_no_secret("the output", "".join(capfd.readouterr()) + caplog.text)
        files = {str(it): it.read_bytes() for it in tmp_path.rglob("*") if it.is_file()}
        for name in service.objects():
            files[name] = service.client.get_object(Bucket="lake", Key=name)["Body"].read()
        for name, content in files.items():
            assert_no_secret(name, name.encode() + content)
            if name.endswith(".avro"):  # compressed
                assert_no_secret(name, repr(list(fastavro.reader(pa.BufferReader(content)))))

    return check_all


def stream(source, sink, store="state"):
    return flow.run(flow.read(source).write(sink), store=store, workers=1, on_event=print)


def shuffle(source=f"{LAKE}/in", **options):
    return laminar.run_shuffle(source, by="id", partitions=1, workers=1, **options)


JOBS = {
    "iceberg": lambda: shuffle(
        f"{LAKE}/text",
        select=["id", "p"],
        bad_rows=f"{LAKE}/bad.jsonl",
        out=f"{LAKE}/ice",
        table="iceberg:lake.shop.t",
    ),
    "spark": lambda: shuffle(f"{LAKE}/text", out=f"{LAKE}/spark", hash="spark", bad_rows="bad"),
    "delta": lambda: [
        shuffle(out=f"{LAKE}/delta/{n}", table=f"delta:{LAKE}/delta", replace_rows=True)
        for n in (1, 2)
    ],
    "map": lambda: laminar.map_partitions(
        lambda t: t, {"t": f"{LAKE}/text"}, by="id", out=f"{LAKE}/map", bad_rows="bad", workers=1
    ),
    "sql": lambda: laminar.sql(
        "select * from t", {"t": f"{LAKE}/text"}, out=f"{LAKE}/sql", bad_rows="bad", workers=1
    ),
    "explain": lambda: laminar.sql("select * from t", {"t": f"{LAKE}/in"}, explain=True),
    "stream": lambda: stream(
        flow.files(f"{LAKE}/text", bad_rows="bad"), flow.parquet(f"{LAKE}/flow"), f"{LAKE}/state"
    ),
    "stream_delta": lambda: stream(flow.files(f"{LAKE}/in"), flow.delta(f"{LAKE}/flow-delta")),
}


@moto_server.missing
@pytest.mark.parametrize(
    "kind", [it if it == "iceberg" else pytest.param(it, marks=pytest.mark.nightly) for it in JOBS]
)
@pytest.mark.slow
def test_a_job_writes_no_secret(kind, search, catalog):
    catalog.create_table("shop.t", ROWS.schema)
    assert_no_secret("the result", repr(JOBS[kind]()))
    search()


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize("secret", [SECRET, f"{MARK}/+{MARK}"])
def test_a_failure_shows_no_secret(secret, search):
    lake, options = f"s3://key:{secret}@lake", {"by": "id", "dry_run": True}
    for call in (
        lambda: laminar.run_shuffle(f"{lake}/none", out="out", **options),
        lambda: laminar.run_shuffle(f"{lake}/in?unknown=1", out="out", **options),
        lambda: laminar.run_shuffle(f"{lake}/in", out="out", select=["id", "x"], **options),
        lambda: laminar.run_shuffle(f"{lake}/in", out=f"{lake}-none/x", **options),
        lambda: laminar.run_shuffle(f"{lake}/in", out=f"ftp{lake[2:]}", **options),
        lambda: laminar.run_shuffle(f"{lake}/in", out="out", table=f"delta:{lake}/t", **options),
        lambda: laminar.run_shuffle(f"{lake}/t/1.metadata.json", out="out", **options),
        lambda: open_store(f"{lake}/state").read("none"),
    ):
        with pytest.raises(LaminarError) as raised:
            call()
        assert_no_secret("the traceback", "".join(traceback.format_exception(raised.value)))
    for command in ("checkpoints list {}/none", "shuffle a --out b --nothing={}", "shuffle {}"):
        with suppress(SystemExit):
            main(command.format(lake).split())
    search()


@pytest.mark.slow
@moto_server.missing
def test_an_iceberg_table_is_read_with_the_credentials_of_its_uri(service, search, catalog):
    catalog.properties |= {"s3.endpoint": service.url, "s3.region": "us-east-1"}
    table = catalog.create_table("shop.remote", ROWS.schema, location="s3://lake/remote")
    table.append(ROWS)
    service.authorizations.clear()
    source = table.metadata_location.replace("s3://lake", LAKE)
    assert_no_secret("the plan", repr(shuffle(source, out="out", dry_run=True)))
    assert {it.partition("=")[2].partition("/")[0] for it in service.authorizations} == {"key"}
    search()


@moto_server.missing
def test_a_secret_is_no_partition_folder(service):
    pq.write_table(ROWS, "s3://lake/top.parquet")
    found = shuffle(f"{LAKE}/top.parquet", out="out", dry_run=True)
    assert_no_secret("the plan", repr(found))
    assert list(found.schema) == ROWS.schema.names


def as_an_earlier_release(text):
    return text.replace(b"s3://lake/", f"{LAKE}/".encode())


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_stream_resumes_with_a_rotated_secret(is_earlier, search, tmp_path):
    def plan(source, resuming):
        job = flow.read(flow.files(source)).write(flow.parquet("out"))
        prepared(job, open_store("state"), "job", resuming=resuming)

    plan(f"{LAKE}/in", False)
    search()
    if is_earlier:
        record = tmp_path / "state/job/plan"
        record.write_bytes(as_an_earlier_release(record.read_bytes()))
    plan("s3://new:rotated@lake/in", True)
    with pytest.raises(InputError, match="the input changed"):
        plan("s3://new:rotated@lake/in?region=us-east-1", True)


@moto_server.missing
@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_shuffle_resumes_with_a_rotated_secret(is_earlier, service):
    spec = JobSpec(inputs=(f"{LAKE}/in",), by=("id",), out="out", workers=1)
    received = (Received(bytearray(1)),)
    request = PlanRequest(spec, False, rules=Rules.RELEASE_0_2 if is_earlier else Rules.CURRENT)
    stored = Manifest.of(request, make_plan(spec, resumed=request), received, {}).encode()
    assert_no_secret("the manifest", stored)
    if is_earlier:
        content = json.loads(as_an_earlier_release(stored.partition(b"\n")[2]))
        body = json.dumps(content | {"format": 4}).encode()
        stored = hashlib.blake2b(body, digest_size=16).hexdigest().encode() + b"\n" + body
    before = Manifest.decode(stored, "out")
    spec = replace(spec, inputs=("s3://new:rotated@lake/in",), threads=4)  # and other splits
    before.check_options(spec)
    before.check_plan(make_plan(spec, resumed=before.request(spec, "out")))


@moto_server.missing
@pytest.mark.nightly
def test_an_interrupted_shuffle_keeps_no_secret(service, search):
    options = {"by": ("id",), "workers": 1, "partitions": 2, "save_every_s": 0.01}
    spec = JobSpec(inputs=(f"{LAKE}/in",), out=f"{LAKE}/stopped", **options)
    anyio.run(stop_at_first_checkpoint, spec)
    without_run_ids = [name.rpartition("-")[0] for name in service.objects("stopped/")]
    assert without_run_ids == [MANIFEST, CLAIM.removesuffix("-")]
    search()
    lake = "s3://new:rotated@lake"
    anyio.run(
        run_job, JobSpec(inputs=(f"{lake}/in",), out=f"{lake}/stopped", resume=True, **options)
    )
    assert pq.read_table("s3://lake/stopped").sort_by("id") == ROWS
