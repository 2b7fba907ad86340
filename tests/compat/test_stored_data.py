"""The current code opens and continues what each release stored."""

import json
import os
import pickle
import shutil
import sys
from base64 import b64decode
from collections import Counter
from dataclasses import replace
from functools import partial

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from laminar import LaminarError, Node, NodeConfig, flow, read_shuffle, write_shuffle
from laminar.batch.output import resume_checks
from laminar.cluster.etcd.layout import Layout
from laminar.compute.resume import identity
from laminar.errors import ConfigError, OutputError, WorkerError
from laminar.metadata.backup import decode_backup, restore
from laminar.metadata.etcd_requests import MetadataLayout
from laminar.node.settings import read_config
from tests import etcd_server
from tests.compat import archives, programs
from tests.compat.programs import EVENTS, METADATA, ROWS
from tests.compat.releases import (
    CHECKPOINTING_RELEASES,
    MERGING_RELEASES,
    SEEDING_RELEASES,
    STAGING_RELEASES,
)
from tests.metadata.kubernetes_server import KubernetesServer

OPERATOR_RESULTS = """
with hopping as (select name, n, unnest([n // 10, n // 10 - 1]) as w from events)
from (select name, min(n), count(*), sum(n), min(n), max(n), count(*), count(distinct n // 30),
      sum(n) from events group by name)
join (select name, count(distinct w), sum(n) from hopping group by name) using (name)
join (select name, count(*), sum(b.n) from events a join events b using (name)
      where abs(a.n - b.n) <= 15 group by name) using (name)
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(params=CHECKPOINTING_RELEASES)
def unpack(request):
    return partial(archives.unpack, request.param)


def output(folder):
    tables = map(pq.read_table, folder.glob("out/*.parquet"))
    return sorted(tuple(row.values()) for table in tables for row in table.to_pylist())


def expected(query):
    with duckdb.connect() as database:
        return sorted(database.register("events", EVENTS).execute(query).fetchall())


@pytest.mark.slow
def test_every_operator_and_bounded_source_resumes(tmp_path, unpack):
    job = programs.operators_job(unpack("operators", tmp_path))
    done = flow.run(job, workers=1, store=tmp_path / "state")
    assert done.rows_read == 6 * (ROWS - programs.CHECKPOINTED_ROWS)
    assert output(tmp_path) == expected(OPERATOR_RESULTS)


@pytest.mark.slow
@pytest.mark.parametrize("commit", STAGING_RELEASES)
def test_rows_that_waited_for_another_split_take_effect_in_order(tmp_path, commit):
    job = programs.ordered_job(archives.unpack(commit, "ordered", tmp_path))
    done = flow.run(job, workers=3, store=tmp_path / "state")
    assert done.rows_read == programs.CHECKPOINTED_ROWS - 10
    assert output(tmp_path) == expected("select name, count(*) from events group by name")
    for table, function in (("first", "min"), ("last", "max")):
        rows = sorted(programs.in_database(tmp_path, f"select name, n from {table}"))
        assert rows == expected(f"select name, {function}(n) from events group by name")


@pytest.mark.slow
def test_a_watched_folder_a_fold_and_a_pending_parquet_commit_resume(tmp_path, unpack):
    def stop(progress):
        if len(output(tmp_path)) >= ROWS or progress.seconds > 60:
            raise programs.Stop

    job = programs.folder_job(unpack("folder", tmp_path))
    assert 0 < len(output(tmp_path)) < ROWS
    with pytest.raises(programs.Stop):
        flow.run(job, workers=1, store=tmp_path / "state", on_progress=stop)
    numbered = "select name, row_number() over (partition by name) from events"
    assert output(tmp_path) == expected(numbered)


@pytest.mark.slow
@pytest.mark.parametrize("commit", CHECKPOINTING_RELEASES[1:])
def test_pending_segments_of_partitioned_files_are_published(tmp_path, commit):
    job = programs.rolling_job(archives.unpack(commit, "rolling", tmp_path))
    assert not list(tmp_path.glob("out/*/*.parquet"))
    done = flow.run(job, workers=1, store=tmp_path / "state")
    assert done.rows_read == ROWS - programs.CHECKPOINTED_ROWS
    rows = pq.read_table(tmp_path / "out").sort_by("n")
    assert rows.to_pylist() == EVENTS.select(["n", "name"]).to_pylist()


@pytest.mark.slow
async def test_an_unaligned_checkpoint_resumes(tmp_path, unpack):
    state, received = await programs.unaligned_job(unpack("unaligned", tmp_path), interrupt=False)
    assert state.select(EVENTS.column_names).sort_by("n").to_pylist() == EVENTS.to_pylist()
    assert received[0] > 0
    assert received == list(range(received[0], ROWS))


@pytest.mark.slow
def test_a_shuffle_resumes(tmp_path, unpack):
    summary = programs.shuffle(unpack("shuffle", tmp_path), resume=True)
    assert any(note.startswith("resumed") for note in summary.notes), summary.notes
    found = Counter(pq.read_table(tmp_path / "out")["n"].to_pylist())
    assert found == dict.fromkeys(range(10), programs.SHUFFLED_ROWS // 10)


@pytest.mark.slow
def test_a_shuffle_with_a_condition_for_polars_resumes_but_does_not_start(tmp_path):
    archives.unpack("778960c8", "polars_shuffle", tmp_path)
    summary = programs.shuffle(tmp_path, resume=True, where=programs.POLARS_CONDITION)
    assert any(note.startswith("resumed") for note in summary.notes), summary.notes
    found = Counter(pq.read_table(tmp_path / "out")["n"].to_pylist())
    assert found == dict.fromkeys(range(9), programs.SHUFFLED_ROWS // 10)
    with pytest.raises(ConfigError, match="<=>"):
        programs.shuffle(tmp_path, overwrite=True, where=programs.POLARS_CONDITION)


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_a_random_shuffle_resumes_with_the_order_of_an_uninterrupted_run(tmp_path, commit):
    resumed, whole = archives.unpack(commit, "seeded", tmp_path / "resumed"), tmp_path / "whole"
    summary = programs.seeded(resumed, resume=True)
    assert summary.notes[0] == "resumed: 28,000 rows were already written"
    shutil.copytree(resumed / "in", whole / "in")
    programs.seeded(whole)
    assert len(set(programs.shard_digests(whole))) == programs.SHARDS
    assert programs.shard_digests(resumed) == programs.shard_digests(whole)


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_a_seed_keeps_its_order(tmp_path, commit):
    stored = archives.unpack(commit, "permutations", tmp_path) / "digests.json"
    digests = [programs.permuted(tmp_path / str(rows), rows) for rows in programs.PERMUTED_ROWS]
    assert digests == json.loads(stored.read_text())


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_the_files_of_a_pending_record_are_deleted(tmp_path, commit):
    (record,) = archives.unpack(commit, "pending", tmp_path).rglob("_laminar-pending-*")
    orphans = list(record.parent.glob("part-*"))
    assert len(orphans) == 2
    assert programs.appended(tmp_path).notes == ()
    assert not any(path.exists() for path in [record, *orphans])
    files = DeltaTable(tmp_path / "table").file_uris()
    assert sorted(pq.read_table(files)["n"].to_pylist()) == list(range(-1, ROWS))


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_delta_cursors_and_missing_files_are_remembered(tmp_path, commit):
    archives.unpack(commit, "scheduled", tmp_path)
    for path in list(tmp_path.glob("away/*")):
        path.rename(tmp_path / "in" / path.name)
    (tmp_path / "in/redelivered.parquet").touch()  # only a file that was missing is then new
    programs.append_to_table(tmp_path / "in/hidden", 5)
    programs.append_to_table(tmp_path / "in/followed", 6)
    with pytest.raises(WorkerError, match=r"redelivered\.parquet is back"):
        programs.scheduled_run(tmp_path)
    programs.scheduled_run(tmp_path, on_repeat="read")
    assert output(tmp_path) == [(n,) for n in (0, 1, 1, 2, 3, 4, 5, 6)]


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_a_stored_receipt_reveals_an_older_copy_of_the_output(tmp_path, commit):
    archives.unpack(commit, "scheduled", tmp_path)
    max(tmp_path.glob("out/*.parquet")).unlink()
    max(tmp_path.glob("out/.flow-published/*")).unlink()
    with pytest.raises(OutputError, match="lacks rows that the job 'job' has written"):
        programs.scheduled_run(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("commit", STAGING_RELEASES)
def test_earlier_versions_of_a_watched_file_are_recognised(tmp_path, commit):
    """An archive changes the inodes, so only their times show that the files are those read."""
    archives.unpack(commit, "rotated", tmp_path)
    for path in list(tmp_path.glob("rotated/*")):
        path.rename(tmp_path / "in" / path.name)
    (tmp_path / "in/3.csv").write_text('"n"\n3\n')
    programs.scheduled_run(tmp_path)
    assert output(tmp_path) == [(n,) for n in range(4)]


@pytest.mark.slow
@pytest.mark.parametrize("commit", STAGING_RELEASES)
def test_staged_rows_are_applied_once_and_the_recorded_commits_continue(tmp_path, commit):
    archives.unpack(commit, "staged", tmp_path)
    assert programs.in_database(tmp_path, "select count(*) from events") == [(20,)]
    rest = EVENTS.select(["name", "n"])[programs.CHECKPOINTED_ROWS :]
    pq.write_table(rest, tmp_path / "in/c.parquet")
    assert programs.staged_run(tmp_path).rows_read == len(rest)
    rows = programs.in_database(tmp_path, "select name, n from events")
    assert sorted(rows) == expected("select name, n from events")
    totals = pa.table(DeltaTable(tmp_path / "out").scan()).to_pylist()
    found = sorted((row["name"], row["total"]) for row in totals)
    assert found == expected("select name, sum(n) from events group by name")


@pytest.mark.slow
@pytest.mark.parametrize("commit", STAGING_RELEASES)
def test_stored_output_is_read_through_its_pickled_handles(tmp_path, commit):
    stored = archives.unpack(commit, "stored", tmp_path) / "stored.pickle"
    *halves, selected = pickle.loads(stored.read_bytes())

    def rows(outputs, partitions):
        return read_shuffle(outputs, partitions).read_all().sort_by("n").to_pylist()

    assert rows(halves, None) == EVENTS.to_pylist()
    assert rows(selected, [1, 3]) == rows(halves[0], [1, 3]) != []
    current = write_shuffle("current", EVENTS, by="name", partitions=4, store=tmp_path / "store")
    for partition in range(4):
        assert rows(halves, partition) == rows(current, partition)


def finished_rows(folder):
    tables = map(pq.read_table, folder.rglob("part-*"))
    return sorted(n for table in tables for n in table["n"].to_pylist())


def reused_rows(folder):
    """Checks that the output has each row once, and returns those that the release labelled."""
    rows = pq.read_table(folder / "out").sort_by("n")
    assert rows.drop_columns("run").to_pylist() == EVENTS.to_pylist()
    return [row["n"] for row in rows.to_pylist() if row["run"] == "first"]


@pytest.mark.slow
@pytest.mark.parametrize("commit", SEEDING_RELEASES)
def test_a_named_run_of_map_batches_resumes(tmp_path, commit):
    kept = finished_rows(archives.unpack(commit, "batches", tmp_path))
    assert len(kept) == 40
    programs.mapped_batches(tmp_path)
    assert reused_rows(tmp_path) == kept


@pytest.mark.slow
def test_a_map_with_a_condition_for_polars_resumes(tmp_path):
    kept = finished_rows(archives.unpack("778960c8", "polars_batches", tmp_path))
    programs.mapped_batches(tmp_path, where=programs.POLARS_CONDITION)
    rows = pq.read_table(tmp_path / "out").sort_by("n").to_pylist()
    assert [row["n"] for row in rows] == [n for n in range(ROWS) if n != 9]
    assert [row["n"] for row in rows if row["run"] == "first"] == kept != []


@pytest.mark.slow
@pytest.mark.parametrize("commit", MERGING_RELEASES)
@pytest.mark.parametrize("is_same_function", [True, False])
def test_map_partitions_resumes(tmp_path, commit, is_same_function, monkeypatch):
    kept = finished_rows(archives.unpack(commit, "map", tmp_path))
    assert 0 < len(kept) < ROWS
    if is_same_function:  # the second run labels its rows differently, to show which were kept
        stored = stored_identity(tmp_path)
        monkeypatch.setattr(identity.Identity, "deferred", lambda *_: lambda: stored)
    programs.mapped(tmp_path)
    assert reused_rows(tmp_path) == (kept if is_same_function else [])


def stored_identity(folder):
    (path,) = folder.rglob(".laminar-manifest")
    manifest = json.loads(path.read_text().splitlines()[-1])
    return identity.Identity(**manifest.get("identity") or {"code": manifest["functions"][0]})


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="the fixture has a digest of 3.11 bytecode")
@pytest.mark.parametrize("commit", MERGING_RELEASES)
def test_an_unchanged_function_keeps_its_stored_digest(tmp_path, commit, monkeypatch):
    archives.unpack(commit, "map", tmp_path)
    monkeypatch.setattr("laminar.map_partitions", lambda function, *_, **__: function)
    function = programs.mapped(tmp_path, calls_max=3)
    assert identity.digest_of(function) == stored_identity(tmp_path).code


async def continue_metadata(node, revision=0, token=0):
    items = await node.metadata.scan("key/")
    assert {key: item.value for key, item in items.items()} == METADATA
    assert await node.metadata.get("deleted") is None
    unchanged = {"key/0": items["key/0"].revision}
    assert await node.metadata.commit({"key/0": b"new"}, unchanged) > revision
    async with node.lead("reports") as granted:
        assert granted > token


def last(folder):
    return json.loads((folder / "last.json").read_text())


@pytest.mark.slow
async def test_a_node_restarts_from_its_toml_keys_incarnation_and_raft_snapshot(tmp_path, unpack):
    config = read_config(unpack("node", tmp_path) / "node.toml")
    incarnation = int((tmp_path / "incarnation").read_text())
    key = b64decode((tmp_path / "laminar.keys").read_text().splitlines()[-1])
    async with Node(config) as node:
        await continue_metadata(node, **last(tmp_path))
        assert node.members()["a"].incarnation > incarnation
        shuffle = replace(config.shuffle, cluster="production", keys=(key,))
        async with Node(NodeConfig("b", seeds=(node.local_addr,), shuffle=shuffle)) as peer:
            assert list(await peer.ready(min_members=2)) == ["a", "b"]
    async with Node(config) as node:
        assert (await node.metadata.get("key/0")).value == b"new"


@pytest.mark.slow
@pytest.mark.parametrize("commit", CHECKPOINTING_RELEASES[1:])
async def test_a_metadata_backup_is_restored(tmp_path, commit):
    config = read_config(archives.unpack(commit, "backup", tmp_path) / "node.toml")
    shutil.rmtree(tmp_path / "replica")
    state = decode_backup((tmp_path / "backup").read_bytes(), "backup")
    restore(state, tmp_path / "replica", "a", ["a"])
    async with Node(config) as node:
        await continue_metadata(node, **last(tmp_path))


@pytest.mark.slow
@etcd_server.missing
async def test_the_etcd_layout_is_continued(tmp_path, unpack):
    items = json.loads((unpack("etcd", tmp_path) / "keys.json").read_text())
    server = etcd_server.EtcdServer(tmp_path)
    try:
        for item in items:
            # The recorded port may belong to another process now.
            if not b64decode(item["key"]).endswith(b":addr"):
                archives.etcd_call(server, "put", key=item["key"], value=item.get("value", ""))
        async with Node(programs.etcd_node("new", server.endpoint)) as node:
            assert await node.kv.read_from("old/1", "colour/eyes") == "grün"
            await continue_metadata(node)
    finally:
        server.kill()


async def test_the_config_map_layout_is_continued(tmp_path, unpack):
    objects = json.loads((unpack("config_map", tmp_path) / "objects.json").read_text())
    async with KubernetesServer(tmp_path).running() as server:
        for resource in objects.values():
            server._record("ADDED", resource)
        async with Node(programs.config_map_node("new", server.url, tmp_path)) as node:
            await continue_metadata(node, **last(tmp_path))


OLDEST = partial(archives.unpack, CHECKPOINTING_RELEASES[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("guard", "target", "value"),
    [
        (test_an_unaligned_checkpoint_resumes, "checkpoint.in_flight._PREFIX", "renamed/"),
        (test_an_unaligned_checkpoint_resumes, "checkpoint.records._MAGIC", b"renamed"),
        (test_the_config_map_layout_is_continued, "metadata.config_map._KEY", "renamed"),
        (
            test_a_node_restarts_from_its_toml_keys_incarnation_and_raft_snapshot,
            "consensus.replica_storage._LOG",
            "renamed",
        ),
    ],
)
async def test_a_planted_format_change_fails_its_guard(guard, target, value, tmp_path, monkeypatch):
    monkeypatch.setattr(f"laminar.{target}", value)
    with pytest.raises((AssertionError, LaminarError)):
        await guard(tmp_path, OLDEST)


@etcd_server.missing
@pytest.mark.interop
@pytest.mark.parametrize(("layout", "lost"), [(Layout, "grün"), (MetadataLayout, "key/")])
async def test_a_planted_etcd_prefix_fails_its_guard(layout, lost, tmp_path, monkeypatch):
    original = layout.__init__
    monkeypatch.setattr(layout, "__init__", lambda self, prefix: original(self, prefix + "2"))
    with pytest.raises(AssertionError, match=lost):
        await test_the_etcd_layout_is_continued(tmp_path, OLDEST)


def test_a_planted_manifest_key_fails_its_guard(tmp_path, monkeypatch):
    options = dict(resume_checks.OPTIONS)
    options["--renamed"] = options.pop("--partitions")
    monkeypatch.setattr(resume_checks, "OPTIONS", options)
    monkeypatch.setattr("laminar.repartition.manifest.OPTIONS", options)
    with pytest.raises(AssertionError, match="`renamed` was"):
        test_a_shuffle_resumes(tmp_path, OLDEST)


OPERATORS = test_every_operator_and_bounded_source_resumes
FOLDER = test_a_watched_folder_a_fold_and_a_pending_parquet_commit_resume


@pytest.mark.parametrize("guard", [OPERATORS, FOLDER])
def test_a_planted_step_description_fails_its_guard(guard, tmp_path, monkeypatch):
    monkeypatch.setattr("laminar.flow.control.plan_migration._as_text", str)
    with pytest.raises(LaminarError, match="step 1 was"):
        guard(tmp_path, OLDEST)


@pytest.mark.interop
def test_a_planted_loss_of_positions_in_the_workers_fails_its_guard(tmp_path_factory, monkeypatch):
    site = tmp_path_factory.mktemp("site")
    (site / "sitecustomize.py").write_text(
        "from laminar.flow.runtime.source_positions import SavedPositions\n"
        "SavedPositions.splits = lambda self, source: {}\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    with pytest.raises(AssertionError, match="rows_read"):
        OPERATORS(tmp_path_factory.mktemp("job"), OLDEST)
