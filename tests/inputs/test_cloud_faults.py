"""Invariant, as on S3: any request to Google or Azure may fail, also one for credentials."""

import io
import json
from itertools import count, cycle
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.io.write.uploads import upload
from laminar.storage.cloud.clients import forget_clients
from tests.inputs.clouds import Google, parquet, pytestmark
from tests.inputs.test_store_faults import FAULTS, failing_first

__all__ = ["pytestmark"]

IDS = [1, 2, 3]
KINDS = ("sql", "map", "shuffle", "staging", "delta", "stream")
FAULT_NAMES = ("lost response", "SlowDown", "cut response", "429", "reset", "InternalError")


class Jobs:
    """Each copies the ids, and returns the keys that a reader of its output would find."""

    def __init__(self, cloud, context):
        self._cloud, self._context = cloud, context
        self._options = {"out": cloud.uri("out"), "overwrite": True}
        self._inputs = {"t": cloud.uri("t")}
        cloud.put("t/0.parquet", parquet(id=IDS))

    def check(self, kind):
        forget_clients()  # so that each run asks for credentials
        files = (io.BytesIO(self._cloud.get(key)) for key in getattr(self, kind)())
        assert sorted(pa.concat_tables(map(pq.read_table, files))["id"].to_pylist()) == IDS

    def sql(self):
        self._context.sql("select id from t", self._inputs, **self._options)
        return self._published()

    def map(self):
        options = {"by": "id", "partitions": 2, "resume": True, **self._options}
        self._context.map_partitions(lambda t: t, self._inputs, **options)
        return self._published()

    def shuffle(self):
        laminar.run_shuffle(self._inputs["t"], by="id", partitions=2, workers=1, **self._options)
        return self._published()

    def staging(self):
        script = "create or replace table c as select id from t, one; select id from c"
        inputs = self._inputs | {"one": pa.table({"x": [1]})}
        self._context.sql(script, inputs, staging=self._cloud.uri("staging"), **self._options)
        return self._published()

    def delta(self):
        cloud, table = self._cloud, uuid4().hex
        if isinstance(cloud, Google):
            cloud.gateway.is_public = True  # deltalake has no federated credentials
        options = {"out": cloud.uri(f"{table}/day"), "table": f"delta:{cloud.uri(table)}"}
        self._context.sql("select id from t", self._inputs, **options)
        rows = self._context.sql("select id from u order by id", {"u": cloud.uri(table)})
        assert rows.read_all()["id"].to_pylist() == IDS
        log = map(cloud.get, cloud.names(f"{table}/_delta_log/0"))
        actions = [json.loads(line) for commit in log for line in commit.splitlines()]
        return [f"{table}/{action['add']['path']}" for action in actions if "add" in action]

    def stream(self):
        cloud, job = self._cloud, uuid4().hex
        stream = flow.read(flow.files(cloud.uri("t"))).write(flow.parquet(cloud.uri(f"{job}/out")))
        flow.run(stream, store=cloud.uri(f"{job}/state"), workers=1)
        return [key for key in cloud.names(f"{job}/out/") if key.endswith(".parquet")]

    def _published(self):
        keys = self._cloud.names("out/")
        assert "out/_SUCCESS" in keys
        return [key for key in keys if key.endswith(".parquet")]


@pytest.fixture
def jobs(cloud):
    with laminar.Context(workers=1) as context:
        yield Jobs(cloud, context)


@pytest.mark.parametrize("kind", ["staging", "delta", "stream"])
def test_an_undisturbed_job_succeeds(jobs, kind):
    jobs.check(kind)


@pytest.mark.sampled
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "kind",
    [kind if kind == "sql" else pytest.param(kind, marks=pytest.mark.nightly) for kind in KINDS],
)
def test_each_request_fails_in_turn(cloud, jobs, kind):
    def intercept(_):
        return FAULTS[fault] if next(numbers) == failing else None

    for _ in range(2):
        cloud.relay.requests.clear()
        jobs.check(kind)
    for failing, fault in zip(range(len(cloud.relay.requests)), cycle(FAULT_NAMES)):  # noqa: B007
        numbers, cloud.relay.intercept = count(), intercept
        jobs.check(kind)


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("fault", ["lost response", "SlowDown"])
@pytest.mark.parametrize("kind", KINDS)
def test_all_requests_fail_once(cloud, jobs, kind, fault):
    cloud.relay.intercept = failing_first(fault)
    jobs.check(kind)


def test_an_upload_restarts_if_google_has_lost_its_session(google):
    def intercept(request):
        is_lost = request.method == "PUT" and next(attempts) == 0
        return ("404 Not Found", b"") if is_lost else None

    attempts, google.relay.intercept = count(), intercept
    upload(google.uri("file"), io.BytesIO(b"rows"))
    assert google.get("file") == b"rows"
