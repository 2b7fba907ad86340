"""Uploads, checkpoints and credentials on a real MinIO, which verifies every signature."""

import json
import os
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import botocore.session
import deltalake
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from pyiceberg.utils.config import Config

import laminar
from laminar import flow
from laminar.batch.request.spec import JobSpec
from laminar.io.write.block_files import block_folder, parent_of, write_block
from laminar.repartition.coordinator.job import run_job
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.clients import arrow_filesystem, delta_options, iceberg_properties
from laminar.storage.cloud.object_store import ObjectStore
from laminar.testing.storage import STORE_CHECKS
from tests.iceberg_catalog import catalog
from tests.interop.servers import requires, running
from tests.repartition.stopping import stop_at_first_checkpoint
from tests.storage.aws_profiles import only_profile, sso_profile
from tests.wiring import free_addr

__all__ = ["catalog"]

pytestmark = [pytest.mark.interop, requires("minio", "minio-server")]

USER, PASSWORD = "laminar", "laminar-secret"
STATIC = f"aws_access_key_id = {USER}\naws_secret_access_key = {PASSWORD}\n"
MANUAL = Path(__file__).parents[2] / "docs/object-storage.md"
READING = ("s3:ListBucket", "s3:GetObject")
ROLE = "arn:aws:iam::123456789012:role/lake"
ROWS = pa.table({"id": range(2_000)})


class Minio(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.address = folder, free_addr()
        self.url = f"http://{self.address}"
        self.s3 = self.client("s3")

    def client(self, service):
        return botocore.session.get_session().create_client(
            service,
            "us-east-1",
            endpoint_url=self.url,
            aws_access_key_id=USER,
            aws_secret_access_key=PASSWORD,
        )

    def limited_profile(self, bucket, prefixes, *, may_write=True):
        """The text of a profile that has the manual's policy for each of the ``prefixes``."""
        manual = MANUAL.read_text().partition("```json")[2].partition("```")[0]
        manual = manual.replace(":::lake", f":::{bucket}")
        policies = [json.loads(manual.replace("events/", f"{prefix}/")) for prefix in prefixes]
        statements = [
            statement | {"Action": actions}
            for policy in policies
            for statement in policy["Statement"]
            if (actions := [it for it in statement["Action"] if may_write or it in READING])
        ]
        keys = self.client("sts").assume_role(
            RoleArn=ROLE,
            RoleSessionName="test",
            Policy=json.dumps(policies[0] | {"Statement": statements}),
        )["Credentials"]
        return (
            f"endpoint_url = {self.url}\naws_access_key_id = {keys['AccessKeyId']}\n"
            f"aws_secret_access_key = {keys['SecretAccessKey']}\n"
            f"aws_session_token = {keys['SessionToken']}\n"
        )

    def restart(self):
        self.close()
        command = ["minio", "server", "--address", self.address]
        command += ["--certs-dir", self.folder / "certs", self.folder / "data"]
        env = os.environ | {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD}
        env |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        self.enter_context(running(command, self.folder / "log", self._is_ready, env))

    def _is_ready(self):
        try:
            return self.s3.list_buckets()
        except (BotoCoreError, ClientError):
            return False


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with Minio(tmp_path_factory.mktemp("minio")) as server:
        server.restart()
        yield server


@pytest.fixture
def lake(minio, monkeypatch, tmp_path):
    """A prefix, with the manual's permissions for it and no others."""
    name = uuid4().hex
    minio.s3.create_bucket(Bucket=name)
    only_profile(monkeypatch, tmp_path, minio.limited_profile(name, ["events"]))
    filesystem, path = arrow_filesystem(f"s3://{name}/events/in/a.parquet")
    pq.write_table(ROWS, path, filesystem=filesystem, row_group_size=100)
    return f"s3://{name}/events"


def read(uri):
    filesystem, path = arrow_filesystem(uri)
    return ds.dataset(path, filesystem=filesystem).to_table().sort_by("id")


@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_store_contract(lake, check):
    check(ObjectStore(f"{lake}/state"))


@pytest.mark.parametrize("restarted", [False, True])
async def test_a_shuffle_resumes_from_its_checkpoint(minio, lake, restarted):
    job = {"inputs": (f"{lake}/in",), "by": ("id",), "out": f"{lake}/out", "workers": 1}
    job |= {"partitions": 2, "save_every_s": 0.01}
    await stop_at_first_checkpoint(JobSpec(**job))
    if restarted:
        minio.restart()
    summary = await run_job(JobSpec(**job, resume=True))
    assert any(note.startswith("resumed: ") for note in summary.notes)
    assert read(f"{lake}/out") == ROWS


async def test_blocks_are_staged_beside_the_output_and_deleted(minio, lake):
    with block_folder(parent_of(f"{lake}/out/")) as folder:
        files = tuple(write_block(block, folder=folder) for block in (ROWS[:10], ROWS[10:]))
        await run_job(JobSpec(inputs=files, by=("id",), out=f"{lake}/out", workers=1, partitions=2))
    assert read(f"{lake}/out") == ROWS
    left = minio.s3.list_objects_v2(Bucket=lake.split("/")[2])["Contents"]
    assert {it["Key"].split("/")[1] for it in left} - {""} == {"in", "out"}


def test_only_uploads_below_the_prefix_are_listed(lake):
    bucket = open_bucket(f"{lake}/out")
    kept, aborted = bucket.begin("a"), bucket.begin("b")
    open_bucket(f"{lake}/out2").begin("c")
    bucket.abort(aborted)
    assert list(bucket.uploads()) == [kept]
    assert list(bucket.missing([kept, aborted])) == [aborted]


@pytest.fixture(params=["role", "process", "sso"])
def profile(request, minio, tmp_path):
    keys = minio.client("sts").assume_role(RoleArn=ROLE, RoleSessionName="test")["Credentials"]
    if request.param == "role":
        yield f"role_arn = {ROLE}\nsource_profile = base\n[profile base]\n{STATIC}"
    elif request.param == "process":
        (tmp_path / "keys").write_text(json.dumps({"Version": 1, **keys}, default=str))
        yield f"credential_process = cat {tmp_path}/keys\n"
    else:
        with sso_profile(tmp_path, keys) as text:
            yield text


def test_every_client_uses_temporary_credentials_and_s3a(
    minio, lake, profile, monkeypatch, tmp_path
):
    only_profile(monkeypatch, tmp_path, f"endpoint_url = {minio.url}\n{profile}")
    lake = lake.replace("s3:", "s3a:")
    laminar.run_shuffle(
        f"{lake}/in", by="id", out=f"{lake}/t/1", table=f"delta:{lake}/t", workers=1, partitions=2
    )
    table = deltalake.DeltaTable(**delta_options(f"{lake}/t"))
    assert len(table.file_uris()) == 2
    assert read(f"{lake}/t/1") == ROWS
    store = ObjectStore(f"{lake}/state")
    store.create("a", b"record")
    assert store.read("a") == b"record"


def test_parquet_sink_recovers_pending_files(lake):
    sink = flow.parquet(f"{lake}/out", partition_by="p", file_age_s=3600).planned(resuming=False)
    prepared = []
    for number in range(3):
        transaction = sink.begin(1, f"a-{number}")
        transaction.write(pa.record_batch({"id": [number], "p": ["a b/%é"]}))
        prepared.append(transaction.prepare())
    for epoch in (2, 3):
        sink.abandon(epoch, [prepared[1]])
        sink.commit([prepared[1]])
    assert read(f"{lake}/out")["id"].to_pylist() == [0, 1]
    assert [name for name in open_bucket(f"{lake}/out").names() if name] == [
        ".flow-published/000001-a.recovered-1",
        "p=a b%2F%25é/000001-a-1r.parquet",
    ]


def test_stream_to_tables(minio, lake, tmp_path, catalog, monkeypatch):
    # An SQL catalog reads table metadata itself, with its own settings.
    # Without a region, PyIceberg would ask AWS for that of the bucket.
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__S3__REGION", "us-east-1")
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__S3__ENDPOINT", minio.url)
    monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
    catalog.properties |= iceberg_properties(lake) | {"s3.region": "us-east-1"}
    table = catalog.create_table("shop.t", ROWS.schema, f"{lake}/iceberg")
    for sink in (flow.delta(f"{lake}/delta", file_age_s=3600), flow.iceberg("lake.shop.t")):
        job = flow.read(flow.files(f"{lake}/in")).write(sink)
        flow.run(job, workers=2, store=tmp_path / sink.kind)
    delta = deltalake.DeltaTable(**delta_options(f"{lake}/delta"))
    assert pa.table(delta.scan()).sort_by("id") == ROWS
    assert table.refresh().scan().to_arrow().sort_by("id") == ROWS


def test_an_iceberg_table_is_appended_to_replaced_and_read(minio, lake, catalog, monkeypatch):
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__S3__ENDPOINT", minio.url)
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__S3__REGION", "us-east-1")
    monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
    catalog.properties |= iceberg_properties(lake)
    catalog.create_table("shop.t", ROWS.schema, lake).update_spec().add_identity("id").commit()
    table = "iceberg:lake.shop.t"
    with laminar.Context(workers=1) as context:
        for replaces, values in [(False, "(1), (2)"), (False, "(1), (2)"), (True, "(2)")]:
            query = f"select * from (values {values}) as t(id)"
            context.sql(query, table=table, replace_partitions=replaces)
        rows = context.sql("select id from t order by id", inputs={"t": table}).read_all()
    assert rows["id"].to_pylist() == [1, 1, 2]
