"""The file and table sinks, driven as workers drive them, with a crash at random steps."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from laminar.errors import OutputError
from laminar.flow.connectors import parquet_sink
from laminar.flow.connectors.sink_context import SinkContext
from laminar.io.commit.iceberg import retention as iceberg_retention
from laminar.io.write.staged_folder import StagedFolder
from laminar.storage.opening import open_store
from tests.iceberg_catalog import catalog

__all__ = ["catalog"]

SCHEMA = pa.schema({"n": pa.int64(), "p": pa.int64()})


class Job:
    def __init__(self, kind, folder, request, **options):
        self.kind, self.folder = kind, folder
        if kind == "iceberg":
            self.table = request.getfixturevalue("catalog").create_table("shop.t", SCHEMA)
            self.table.update_spec().add_identity("p").commit()
            sink = flow.iceberg("lake.shop.t", **options)
        else:
            sink = getattr(flow, kind)(folder / "out", partition_by="p", **options)
        self.sink = sink.planned(resuming=False)

    def worker(self, index=0, epoch=1, store="state"):
        if self.kind == "parquet":
            return self.sink
        context = SinkContext(open_store(str(self.folder / store)), "sink/", index, 3, epoch)
        return self.sink.attached(context)

    def numbers(self):
        if self.kind == "iceberg":
            rows = self.table.refresh().scan().to_arrow()
        elif self.kind == "delta":
            rows = pa.table(DeltaTable(self.folder / "out").scan())
        else:
            rows = pq.read_table(self.folder / "out")
        assert all(row["p"] == row["n"] % 2 for row in rows.to_pylist())
        return sorted(rows["n"].to_pylist())


def prepare(sink, name, numbers, epoch=1):
    transaction = sink.begin(epoch, name)
    transaction.write(pa.record_batch([numbers, [n % 2 for n in numbers]], schema=SCHEMA))
    prepared = json.loads(json.dumps(transaction.prepare()))
    return [prepared] if prepared else []


class Crash(BaseException):
    pass


@pytest.mark.parametrize(
    ("kind", "seed"), [*(("parquet", seed) for seed in range(6)), ("delta", 1), ("iceberg", 1)]
)
@pytest.mark.slow
def test_exactly_once_through_crashes_and_rescaling(kind, seed, tmp_path, request, monkeypatch):
    rng, numbers, clock = random.Random(seed), count(), count()
    job = Job(kind, tmp_path, request, file_age_s=8)
    monkeypatch.setattr(parquet_sink, "time", SimpleNamespace(monotonic=lambda: next(clock)))

    def crashing(step):
        def run(*arguments):
            step(*arguments)
            if rng.random() < 0.08:
                raise Crash

        return run

    checkpoint, expected = [], []
    with monkeypatch.context() as patch:
        for step in ("move", "delete", "replace"):
            patch.setattr(StagedFolder, step, crashing(getattr(StagedFolder, step)))
        for epoch in range(1, 9):
            workers = [job.worker(index, epoch) for index in range(rng.randint(1, 3))]
            with suppress(Crash):
                if rng.random() < 0.5:
                    workers[-1].commit(checkpoint)
                workers[0].abandon(epoch, checkpoint)
                workers[-1].commit(checkpoint)
                for number in range(1, 6):
                    rows = [[next(numbers) for _ in range(rng.randrange(4))] for _ in workers]
                    prepared = [
                        prepare(it, f"w{n}-{number}", rows[n], epoch)
                        for n, it in enumerate(workers)
                    ]
                    if rng.random() < 0.15:
                        raise Crash
                    checkpoint = [one for own in prepared for one in own]
                    expected += [n for own in rows for n in own]
                    for worker, own in zip(workers, prepared, strict=True):
                        worker.commit(own)
    job.worker().abandon(9, checkpoint)
    job.worker().commit(checkpoint)
    assert len(expected) > 10
    assert job.numbers() == expected
    assert {path.name for path in tmp_path.rglob(".flow-*")} <= {".flow-published"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["delta", "iceberg"])
def test_a_commit_that_races_with_its_retry_is_applied_once(kind, tmp_path, request, monkeypatch):
    job = Job(kind, tmp_path, request)
    slow, fast = job.worker(), job.worker()
    for number in (1, 2):  # into an empty table, and on top of a snapshot
        prepared = prepare(slow, f"a-{number}", [number])
        table = slow.connection.table

        def overtaken(*arguments, prepared=prepared, table=table, **options):
            fast.commit(prepared)
            type(table)._commit(table, *arguments, **options)

        monkeypatch.setattr(table, "_commit", overtaken)
        slow.commit(prepared)
    assert job.numbers() == [1, 2]


def test_workers_create_a_delta_table_concurrently(tmp_path, request):
    job = Job("delta", tmp_path, request)

    def work(index):
        worker = job.worker(index)
        worker.commit(prepare(worker, f"w{index}-1", [index]))

    with ThreadPoolExecutor() as threads:
        list(threads.map(work, range(3)))
    assert job.numbers() == [0, 1, 2]


def test_two_jobs_and_compaction_share_a_delta_table(tmp_path, request):
    job = Job("delta", tmp_path, request)
    one, other = job.worker(), job.worker(store="other")
    prepared = prepare(one, "a-1", [1])
    other.abandon(5, [])
    other.commit(prepare(other, "b-1", [3], epoch=5))
    DeltaTable(tmp_path / "out").vacuum(
        0, dry_run=False, enforce_retention_duration=False, full=True
    )
    one.commit(prepared)
    table = DeltaTable(tmp_path / "out")
    table.optimize.compact()
    table.create_checkpoint()
    assert table.vacuum(0, dry_run=False, enforce_retention_duration=False)
    job.worker().commit(prepared)
    assert job.numbers() == [1, 3]
    with pytest.raises(OutputError, match="column 'n' is string"):
        one.begin(1, "a-2").write(pa.record_batch({"n": ["x"], "p": [1]}))


def test_an_iceberg_table_evolves_before_the_commit(tmp_path, request):
    job = Job("iceberg", tmp_path, request)
    prepared = prepare(job.worker(), "a-1", [1, 2])
    job.table.update_spec().remove_field("p").add_field("n", "bucket[4]", "b").commit()
    job.table.update_schema().rename_column("n", "m").commit()
    job.worker().commit(prepared)
    assert job.table.refresh().scan("p = 0 and m = 2").to_arrow().to_pylist() == [{"m": 2, "p": 0}]
    assert [field.name for field in job.table.spec().fields] == ["b"]
    assert not [key for key in job.table.properties if key.startswith("commit.")]


@pytest.mark.parametrize(
    ("rows", "by"),
    [({"n": [2.0], "p": [0]}, ["p"]), ({"n": [2], "p": [0]}, ["n"]), ({"n": [2], "p": [0]}, None)],
    ids=["type", "partitioning", "no partitioning"],
)
def test_pending_rows_are_rewritten_once_for_a_changed_table(rows, by, tmp_path, request):
    job = Job("delta", tmp_path, request)
    worker = job.worker()
    worker.commit(prepare(worker, "a-1", [2]))
    prepared = prepare(worker, "a-2", [3, 4])
    change = {"mode": "overwrite", "schema_mode": "overwrite", "partition_by": by or []}
    write_deltalake(tmp_path / "out", pa.table(rows), **change)
    with pytest.raises(OutputError, match=r"no longer matches|is partitioned by"):
        worker.commit(prepared)
    job.sink = flow.delta(tmp_path / "out").planned(resuming=True)
    for epoch in (2, 3):
        job.worker(epoch=epoch).abandon(epoch, prepared)
        job.worker(epoch=epoch).commit(prepared)
    assert job.numbers() == [2, 3, 4]


AGE = "history.expire.max-snapshot-age-ms"


def test_young_iceberg_snapshots_stay_and_one_warning_names_the_property(
    tmp_path, request, monkeypatch, caplog
):
    monkeypatch.setattr(iceberg_retention, "SNAPSHOTS_KEPT", 2)
    monkeypatch.setattr(iceberg_retention, "EXPIRED_AT_ONCE", 2)
    job = Job("iceberg", tmp_path, request)
    worker = job.worker()
    for number in range(1, 7):
        worker.commit(prepare(worker, f"a-{number}", [number]))
        assert caplog.text.count(AGE) == (number >= 4)
    assert len(job.table.refresh().snapshots()) == 6
    assert AGE not in job.table.properties


@pytest.mark.slow
def test_the_snapshots_that_an_iceberg_branch_keeps_stay_readable(tmp_path, request, monkeypatch):
    monkeypatch.setattr(iceberg_retention, "SNAPSHOTS_KEPT", 1)
    monkeypatch.setattr(iceberg_retention, "EXPIRED_AT_ONCE", 4)
    job = Job("iceberg", tmp_path, request)
    properties = {AGE: "0", "commit.manifest.min-count-to-merge": "3"}
    job.table.transaction().set_properties(properties).commit_transaction()
    worker = job.worker()
    for number in range(1, 9):
        worker.commit(prepare(worker, f"a-{number}", [number]))
        if number == 4:
            head = job.table.refresh().current_snapshot().snapshot_id
            job.table.manage_snapshots().create_branch(
                head, "audit", min_snapshots_to_keep=3
            ).commit()
    scans = (
        job.table.scan(snapshot_id=kept.snapshot_id) for kept in job.table.refresh().snapshots()
    )
    assert [len(scan.to_arrow()) for scan in scans] == [2, 3, 4, 8]


@pytest.mark.slow
def test_iceberg_metadata_stays_bounded(tmp_path, request, monkeypatch):
    monkeypatch.setattr(iceberg_retention, "SNAPSHOTS_KEPT", 3)
    monkeypatch.setattr(iceberg_retention, "EXPIRED_AT_ONCE", 2)
    job = Job("iceberg", tmp_path, request)
    job.table.transaction().set_properties({AGE: "0"}).commit_transaction()
    job.table.append(pa.table({"n": [0], "p": [0]}))
    other, worker = job.table.current_snapshot().snapshot_id, job.worker()
    for number in range(1, 16):
        worker.commit(prepared := prepare(worker, f"a-{number}", [number]))
    job.worker().commit(prepared)
    assert job.numbers() == list(range(16))
    assert len(job.table.snapshots()) == len(list(tmp_path.rglob("snap-*"))) <= 5
    assert len(list(tmp_path.rglob("*.metadata.json"))) == 11
    assert job.table.scan(snapshot_id=other).count() == 1


def test_a_delta_log_gets_checkpoints(tmp_path, request):
    """Without them, each commit would read all earlier ones."""
    DeltaTable.create(
        tmp_path / "out", SCHEMA, partition_by="p", configuration={"delta.checkpointInterval": "2"}
    )
    worker = Job("delta", tmp_path, request).worker()
    for number in range(1, 4):
        worker.commit(prepare(worker, f"a-{number}", [number]))
    assert list(tmp_path.glob("out/_delta_log/*.checkpoint.parquet"))
