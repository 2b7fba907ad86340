"""Invariant: whichever requests a REST catalog fails, each commit is in the table exactly once."""

import json
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from uuid import uuid4

import pytest

from laminar import flow
from laminar.errors import InputError, OutputError
from laminar.flow.connectors.sink_context import SinkContext
from laminar.io.read.discovery import find_sources
from laminar.storage.cloud import retries
from laminar.storage.cloud.failures import Failure, by_cause
from laminar.storage.opening import open_store
from tests.io.commit.committers import SCHEMA, batch_commit, rows
from tests.storage.fast_clock import FastClock

pytestmark = pytest.mark.slow

NO_RESPONSE = 0


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, answer = self.server.answer(self.path, body)
        if status == NO_RESPONSE:
            return
        self.send_response(status)
        self.end_headers()
        error = {"error": {"message": "refused", "type": "SomeException", "code": status}}
        self.wfile.write(json.dumps(answer or error).encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *arguments):
        """Disable request logging."""


class Catalog(ThreadingHTTPServer):
    """One table. ``fault(is_commit)`` returns None, or a status and when to apply the commit."""

    table = "iceberg:rest.shop.t"

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), Handler)
        self._folder = folder
        self.new_table()

    def new_table(self, **properties):
        from pyiceberg.partitioning import PartitionField, PartitionSpec
        from pyiceberg.schema import Schema
        from pyiceberg.table.metadata import new_table_metadata
        from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
        from pyiceberg.transforms import IdentityTransform
        from pyiceberg.types import LongType, NestedField

        schema = Schema(*(NestedField(n, it, LongType()) for n, it in enumerate(SCHEMA.names, 1)))
        spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "p"))
        self.place = str(self._folder / uuid4().hex)
        self.metadata = new_table_metadata(
            schema, spec, UNSORTED_SORT_ORDER, f"file://{self.place}", properties
        )
        self.fault, self._pending = lambda is_commit: None, None

    def answer(self, path, commit):
        status, when = self.fault(bool(commit)) or (200, "now")
        if commit and self._pending:  # it ends while the next commit is in progress
            self._apply(self._pending)
            self._pending = None
        if commit and when == "later":
            self._pending = commit
        if commit and when == "now" and not self._apply(commit):
            status = 409
        if status != 200:
            return status, None
        if "/config" in path:
            return 200, {"defaults": {}, "overrides": {}}
        metadata = json.loads(self.metadata.model_dump_json())
        name = f"{self.metadata.location}/metadata/{self.metadata.last_updated_ms}.metadata.json"
        return 200, {"metadata-location": name, "metadata": metadata}

    def _apply(self, commit):
        from pyiceberg.exceptions import CommitFailedException
        from pyiceberg.table import CommitTableRequest
        from pyiceberg.table.update import update_table_metadata

        request = CommitTableRequest.model_validate_json(commit)
        with suppress(CommitFailedException):
            for requirement in request.requirements:
                requirement.validate(self.metadata)
            self.metadata = update_table_metadata(self.metadata, request.updates)
            return True
        return False

    def ids(self):
        from pyiceberg.catalog import load_catalog

        self.fault = lambda is_commit: None
        return sorted(load_catalog("rest").load_table("shop.t").scan().to_arrow()["id"].to_pylist())


@pytest.fixture
def clock(monkeypatch):
    return FastClock(monkeypatch)


@pytest.fixture
def rest(tmp_path, monkeypatch, clock):
    from pyiceberg.utils.config import Config

    with Catalog(tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("PYICEBERG_CATALOG__REST__URI", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
        yield server
        server.shutdown()


def stream(rest, ids):
    """Without a recovery, which would hide a failed commit."""
    context = SinkContext(open_store(f"{rest.place}-state"), "sink/", 0, 100, 1)
    sink = flow.iceberg("rest.shop.t").planned(resuming=True).attached(context)
    for number, one in enumerate(ids, 1):
        transaction = sink.begin(1, f"w0-{number}")
        transaction.write(rows([one]).to_batches()[0])
        sink.commit([transaction.prepare()])


def read(rest):
    assert len(find_sources([rest.table])) == 1


JOBS = {
    "read": (read, [0]),
    "append": (lambda rest: batch_commit(rest, [2])(), [0, 2]),
    "replace": (lambda rest: batch_commit(rest, [2], replace_partitions=True)(), [2]),
    "stream": (lambda rest: stream(rest, [2]), [0, 2]),
}


@pytest.mark.parametrize("fault", [(429, "never"), (503, "now"), (503, "later")], ids=str)
@pytest.mark.parametrize("job", JOBS)
def test_any_two_requests_in_a_row_may_fail(rest, job, fault):
    def failing_from(first):
        return lambda is_commit: fault if first <= next(numbers) <= first + 1 else None

    run, expected = JOBS[job]
    batch_commit(rest, [0])()
    before = rest.metadata
    for first in count():
        rest.metadata, numbers, rest.fault = before, count(), failing_from(first)
        run(rest)
        is_hit = next(numbers) > first
        assert rest.ids() == expected, f"request {first}"
        if not is_hit:
            break
    assert first >= 2


def on_commits(*faults):
    left = iter(faults)
    return lambda is_commit: next(left, None) if is_commit else None


@pytest.mark.parametrize("status", [500, 504, NO_RESPONSE])
def test_a_commit_with_an_unknown_outcome_is_sent_again(rest, status):
    rest.fault = on_commits((status, "never"), (status, "later"))
    batch_commit(rest, [2])()
    assert rest.ids() == [2]


@pytest.mark.parametrize("job", ["append", "stream"])
def test_a_conflict_with_the_first_request_does_not_delete_its_manifests(rest, job, monkeypatch):
    """The catalog reports the conflict before it shows the first request's snapshot."""

    def fault(is_commit):
        if is_commit and len(commits) == 2:
            apply(commits[0])
        return on_first_two(is_commit)

    batch_commit(rest, [0])()
    commits, apply = [], rest._apply
    on_first_two, rest.fault = on_commits((503, "now"), (409, "now")), fault
    monkeypatch.setattr(
        rest, "_apply", lambda commit: commits.append(commit) or len(commits) < 3 or apply(commit)
    )
    JOBS[job][0](rest)
    assert len(commits) == 3
    assert rest.ids() == [0, 2]


@pytest.mark.parametrize("when", ["never", "now"])
def test_an_expiry_is_retried(rest, when, monkeypatch, caplog):
    monkeypatch.setattr("laminar.io.commit.iceberg.retention.EXPIRED_AT_ONCE", 1)
    expiry = {"max-snapshot-age-ms": "-60000", "min-snapshots-to-keep": "1"}
    rest.new_table(**{f"history.expire.{name}": value for name, value in expiry.items()})
    rest.fault = on_commits(None, None, (503, when))
    stream(rest, [2, 4])
    assert len(rest.metadata.snapshots) == 1
    assert rest.ids() == [2, 4]
    assert "cannot expire" not in caplog.text


def test_a_catalog_that_stays_busy_fails_the_job_after_five_minutes(rest, clock):
    commit = batch_commit(rest, [2])
    rest.fault = lambda is_commit: (503, "never") if is_commit else None
    with pytest.raises(OutputError, match="check whether the table has the rows"):
        commit()
    assert retries.PATIENCE_S <= clock.now < retries.PATIENCE_S + 30


@pytest.mark.parametrize(("status", "limit_s"), [(403, 0), (404, 0), (NO_RESPONSE, 10)])
def test_a_wrong_setting_is_reported_at_once(rest, clock, status, limit_s):
    rest.fault = lambda is_commit: (status, "never")
    with pytest.raises(InputError, match="cannot read the Iceberg table"):
        read(rest)
    assert clock.now <= limit_s


def test_an_answer_of_the_catalog_says_nothing_about_the_store(clock):
    retries.with_catalog_retries("rest", lambda: None)
    assert not retries.is_reached(Catalog.table)


@pytest.mark.parametrize(
    ("code", "failure"), [("ThrottlingException", Failure.BUSY), ("AccessDeniedException", None)]
)
def test_errors_of_glue_are_classified(code, failure):
    from botocore.exceptions import ClientError

    response = {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": 400}}
    assert by_cause(ClientError(response, "GetTable")) is failure
