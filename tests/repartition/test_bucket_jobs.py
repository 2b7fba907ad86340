"""End-to-end runs from a bucket to a bucket, some of which are killed."""

import re
import signal
import subprocess
import sys
from math import inf

import anyio
import pyarrow as pa
import pyarrow.dataset as ds
import pytest
from deltalake import DeltaTable

import laminar
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, OutputError
from laminar.io.naming import CLAIM, MANIFEST, SUCCESS
from laminar.io.output_options import OutputOptions
from laminar.io.read.discovery import find_sources
from laminar.io.read.sources import locate
from laminar.repartition.coordinator.job import run_job
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.cloud.retries import PATIENCE_S
from laminar.storage.opening import open_store
from tests.partition.permutation_reference import reference_shards
from tests.repartition.stopping import stop_at_first_checkpoint
from tests.repartition.test_recovery import Killer
from tests.storage import azurite, gcs_server, moto_server
from tests.wiring import TEST_LIMIT_S

pytestmark = moto_server.missing


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server:
        yield server


@pytest.fixture
def lake(service, monkeypatch, request, orders, write, tmp_path):
    """A prefix in the bucket, with the orders in two files."""
    service.environment(monkeypatch)
    place = re.sub(r"\W", "-", request.node.name)  # brackets are a pattern
    for number, rows in enumerate([orders.slice(0, 900), orders.slice(900)]):
        file = write(rows, tmp_path / f"{number}.parquet", row_group_size=100)
        key = f"{place}/in/{number}/a.parquet"
        service.client.put_object(Bucket="lake", Key=key, Body=file.read_bytes())
    yield f"s3://lake/{place}"
    service.refuse(0, "")


def spec(lake, **changes):
    given = {"inputs": (f"{lake}/in",), "by": ("id",), "out": f"{lake}/out", "workers": 2}
    return JobSpec(**{**given, "partitions": 5, **changes})


def check(lake, orders, multiset):
    """A reader finds every row once, and each key in one partition."""
    dataset = ds.dataset(f"{lake}/out", format="parquet")
    assert multiset(dataset.to_table()) == multiset(orders)
    places = {}
    for file in dataset.get_fragments():
        partition = re.search(r"part-(\d{5})", file.path)[1]
        for key in file.to_table(columns=["id"])["id"].to_pylist():
            assert places.setdefault(key, partition) == partition


def outputs(service, lake):
    return service.objects(lake.removeprefix("s3://lake/") + "/out/")


def uploads(service, lake):
    return service.uploads(lake.removeprefix("s3://lake/"))


def kill_when(event, command):
    run = subprocess.Popen(command)
    try:
        assert event.wait(TEST_LIMIT_S)
    finally:
        run.send_signal(signal.SIGKILL)
        run.wait()


@pytest.mark.slow
async def test_a_bucket_to_bucket_run_survives_throttling(service, lake, orders, multiset):
    service.refuse(10, "(GET|PUT|POST) /lake/.*(parquet|uploadId)")
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(lake))
    assert service.refusals == 0
    assert summary.rows == len(orders)
    assert summary.output == f"{lake}/out"
    names = outputs(service, lake)
    assert names[0] == SUCCESS
    assert [name[:10] for name in names[1:]] == [f"part-0000{i}" for i in range(5)]
    check(lake, orders, multiset)


@pytest.mark.slow
def test_objects_are_read_whatever_their_names(service, lake):
    names = [*sorted(["a%41", "aA", "a b", "a+b", "a#1", "a?b", "ü"]), "h=10%3A00/a"]
    for name in names:
        key = f"{lake.removeprefix('s3://lake/')}/öd d/{name}.csv"
        service.client.put_object(Bucket="lake", Key=key, Body=name.encode())
    found = [locate(file.name) for file in find_sources([f"{lake}/öd d"])]
    assert [within.open_input_file(path).read().decode() for within, path in found] == names


@pytest.mark.slow
@pytest.mark.parametrize("table", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_partition_folders_round_trip(lake, multiset, tmp_path, table):
    rows = pa.table({"id": range(4), "c": ["a/b", "a%2Fb", "ü x", "10:00"]})
    options = {"by": "id", "workers": 1, "partitions": 1}
    delta = f"delta:{lake}/t" if table else None
    laminar.run_shuffle(rows, out=f"{lake}/t/1", partition_by="c", table=delta, **options)
    laminar.run_shuffle(f"{lake}/t", out=tmp_path / "back", **options)
    assert multiset((tmp_path / "back").iterdir()) == multiset(rows)


def test_inputs_and_checkpoints_use_the_endpoint_of_the_profile(
    service, lake, monkeypatch, tmp_path
):
    (tmp_path / "config").write_text(f"[profile p]\nendpoint_url = {service.url}\n")
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", "p")
    assert len(find_sources([f"{lake}/in"])) == len(open_store(f"{lake}/in").names()) == 2


@pytest.mark.slow
async def test_a_delta_table_is_written_to_a_bucket(lake, orders, multiset, monkeypatch):
    await run_job(spec(lake, writing=OutputOptions(table=f"delta:{lake}")))
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    assert multiset(pa.table(DeltaTable(lake).scan())) == multiset(orders)
    assert len(find_sources([lake])) == len(DeltaTable(lake).file_uris()) == 5
    with pytest.raises(OutputError, match=r"cannot replace .*: it holds '_IN_A_TABLE'"):
        await run_job(spec(lake, overwrite=True))


@pytest.mark.parametrize(
    "moment",
    [
        "PUT .*/out/part-.*partNumber",
        pytest.param("POST .*/out/part-.*uploadId", marks=pytest.mark.nightly),
    ],
    ids=["writing", "publishing"],
)
@pytest.mark.slow
async def test_a_killed_run_leaves_no_output_and_the_next_run_cleans_up(
    service, lake, orders, multiset, moment
):
    service.hold(moment)
    command = [sys.executable, "-m", "laminar.cli", "shuffle", f"{lake}/in", "--by", "id"]
    command += ["--out", f"{lake}/out", "--partitions", "5", "--quiet"]
    await anyio.to_thread.run_sync(kill_when, service.held, command)
    service.release()
    assert SUCCESS not in outputs(service, lake)
    if "partNumber" in moment:
        assert [name[:-8] for name in outputs(service, lake)] == [CLAIM]
        assert uploads(service, lake)
    else:
        with pytest.raises(pa.ArrowInvalid):
            ds.dataset(f"{lake}/out", format="parquet").to_table()
    with anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec(lake, overwrite="uploadId" in moment))
    assert uploads(service, lake) == []
    check(lake, orders, multiset)


@pytest.mark.nightly
async def test_a_worker_lost_during_an_upload_is_replaced(service, lake, orders, multiset):
    # Block one of the victim's partitions, or it might finish before it is killed.
    service.hold("PUT .*/out/part-00000.*partNumber")
    killer = Killer((lambda _: service.held.is_set(), 0))

    def watch(snapshot):
        killer(snapshot)
        if killer.killed:
            service.release()

    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(lake), watch)
    assert summary.notes[-1].startswith("a worker was lost and replaced")
    assert uploads(service, lake) == []
    check(lake, orders, multiset)


@pytest.mark.nightly
async def test_a_stopped_run_is_resumed(service, lake, orders, multiset):
    await stop_at_first_checkpoint(spec(lake, save_every_s=0.01))
    assert [name[:-8] for name in outputs(service, lake)] == [f"{MANIFEST}-", CLAIM]
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(lake, save_every_s=0.01, resume=True))
    assert any(note.startswith("resumed: ") for note in summary.notes)
    assert uploads(service, lake) == []
    check(lake, orders, multiset)


@azurite.missing
@pytest.mark.slow
async def test_from_azure_to_azure(orders, multiset, write, tmp_path, monkeypatch):
    file = write(orders, tmp_path / "a.parquet", row_group_size=100)
    with azurite.Azurite() as azure, anyio.fail_after(TEST_LIMIT_S):
        monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", azure.connection)
        open_bucket("az://lake").write("in/a.parquet", file.read_bytes())
        given = spec("az://lake", partitions=3)
        assert (await run_job(given)).rows == len(orders)
        filesystem, path = locate("az://lake/out")
        table = ds.dataset(path, filesystem=filesystem, format="parquet").to_table()
    assert multiset(table) == multiset(orders)


@pytest.mark.slow
async def test_partition_by_writes_one_folder_per_value(service, lake, orders, multiset):
    writing = OutputOptions(partition_by=("status",))
    for overwrite in (False, True):
        with anyio.fail_after(TEST_LIMIT_S):
            await run_job(spec(lake, workers=1, writing=writing, overwrite=overwrite))
    folders = {name.rpartition("/")[0] for name in outputs(service, lake)}
    assert folders == {"", "status=open", "status=closed", "status=lost"}
    table = ds.dataset(f"{lake}/out", format="parquet", partitioning="hive").to_table()
    assert multiset(table.select(orders.column_names)) == multiset(orders)


@pytest.mark.slow
def test_run_shuffle_writes_to_a_bucket(service, lake, orders, multiset):
    laminar.run_shuffle(orders, by="id", out=f"{lake}/out", partitions=5, workers=1)
    check(lake, orders, multiset)


@pytest.mark.slow
def test_a_random_shuffle_between_buckets(lake, orders):
    laminar.run_shuffle(f"{lake}/in", seed=7, out=f"{lake}/out", partitions=3, workers=2)
    (order,) = reference_shards(range(len(orders)), 7, 1)
    assert ds.dataset(f"{lake}/out").to_table()["id"] == orders["id"].take(order)


@pytest.mark.slow
def test_uploaded_results_without_types_are_computed_again(service, lake):
    def infer(batch):
        return pa.table(batch.to_pydict())

    rows = pa.table({"error": [None, "unreadable", None]})
    summary = laminar.map_batches(infer, rows, out=f"{lake}/out", partitions=3, workers=1)
    assert "computing 2 partitions again" in summary.notes[0]
    assert ds.dataset(f"{lake}/out").to_table() == rows
    assert not uploads(service, lake)


@pytest.mark.slow
async def test_invalid_locations_are_refused(service, lake, monkeypatch):
    with pytest.raises(OutputError, match=r"^cannot write to s3://no/x: there is no such bucket$"):
        await run_job(spec(lake, out="s3://no/x"))
    with pytest.raises(OutputError, match=r"the output folder s3://.* is inside the input"):
        await run_job(spec(lake, out=f"{lake}/in/out"))
    with pytest.raises(OutputError, match="not output of laminar shuffle"):
        await run_job(spec(lake, out=lake, overwrite=True))
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    with pytest.raises(InputError, match="no response"):
        await run_job(spec(lake, out="out"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        ("301 Moved Permanently", "PermanentRedirect", "another region. set AWS_REGION"),
        ("400 Bad Request", "AuthorizationHeaderMalformed", "another region. set AWS_REGION"),
        ("403 Forbidden", "AccessDenied", "access denied, or no credentials: set AWS_PROFILE"),
    ],
    ids=["moved", "other region", "denied"],
)
def test_a_refused_input_is_reported_with_a_remedy(service, lake, status, code, message):
    service.refuse(inf, "", (status, f"<Error><Code>{code}</Code></Error>".encode()))
    for given in (f"{lake}/in", "s3://lake"):
        with pytest.raises(InputError, match=f"^{given}: .*{message}.*$"):
            find_sources([given])


def test_an_input_in_a_missing_bucket_is_not_found(lake):
    with pytest.raises(InputError, match=r"^s3://missing/in: not found$"):
        find_sources(["s3://missing/in"])


def run_command(lake):
    command = [sys.executable, "-m", "laminar.cli", "shuffle", f"{lake}/in", "--by=id"]
    command += [f"--out={lake}/out", "--partitions=1", "--workers=1", "--quiet"]
    timeout_s = PATIENCE_S + 120
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)


@pytest.mark.nightly
@pytest.mark.timeout(PATIENCE_S + 180)
def test_a_permanently_throttled_output_fails_with_a_one_line_error(service, lake):
    service.refuse(inf, "PUT .*partNumber")
    done = run_command(lake)
    assert done.returncode == 1
    assert re.fullmatch(f"laminar: .*{lake}/out.*: the service is too busy\n", done.stderr)
    assert outputs(service, lake) == uploads(service, lake) == []


@pytest.mark.nightly
def test_credentials_come_from_a_profile(service, lake, orders, multiset, monkeypatch, tmp_path):
    file = tmp_path / "credentials"
    file.write_text("[team]\naws_access_key_id = team-key\naws_secret_access_key = secret\n")
    with monkeypatch.context() as patch:
        patch.delenv("AWS_ACCESS_KEY_ID")
        patch.delenv("AWS_SECRET_ACCESS_KEY")
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
        patch.setenv("AWS_PROFILE", "team")
        service.authorizations.clear()
        done = run_command(lake)
    assert done.returncode == 0, done.stderr
    assert all("Credential=team-key/" in each for each in service.authorizations)
    check(lake, orders, multiset)


@gcs_server.missing
def test_from_gcs_to_a_folder(orders, multiset, write, tmp_path):
    write(orders[:900], tmp_path / "buckets/lake/in/a b.parquet")
    write(orders[900:], tmp_path / "buckets/lake/in/more/c.parquet")
    with gcs_server.serving(tmp_path / "buckets") as options:
        laminar.run_shuffle(f"gs://anonymous@lake/in?{options}", by="id", out=tmp_path / "out")
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)
