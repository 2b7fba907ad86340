"""Invariant: a table has the rows of its log, and a stream emits each appended row once."""

import json
import shutil
import zlib
from itertools import count
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.typedef import Record

from laminar import flow
from laminar.errors import InputError
from laminar.flow.connectors.watching import source as watching
from laminar.flow.connectors.watching import tables as following
from tests.inputs import tables
from tests.inputs.readers import ALL, Stream, poll_at_once
from tests.io.read.generated import read_as_job
from tests.seeds import seeds

SCHEMA = pa.schema({"id": pa.int64(), "p": pa.int64()})


@pytest.fixture(params=tables.KINDS)
def table(request, monkeypatch):
    poll_at_once(monkeypatch)
    return tables.create(request.param, request, SCHEMA, by=["p"])


def rows(*ids):
    return [{"id": n, "p": n % 2} for n in ids]


@pytest.mark.sampled
@pytest.mark.slow
@seeds(1, 40)
def test_every_state_of_a_table_is_an_input(read, table, seed):
    random, ids, expected = Random(seed), count(), set()
    for step in [
        "",
        *random.choices(["append", "append", "delete", "compact", "expire"], k=5),
        "all",
    ]:
        if step == "append":
            table.append(rows(*(new := [next(ids) for _ in range(3)])))
            expected.update(new)
        elif step in ("delete", "all"):
            limit = random.randrange(6) if step == "delete" else 99
            table.delete(f"id <= {limit}")
            expected -= set(range(limit + 1))
        elif step:
            getattr(table, step)()
        for reader in ALL:
            assert read(reader, table.name)["id"].to_pylist() == sorted(expected), (reader, step)


@pytest.mark.sampled
@seeds(3, 100)
@pytest.mark.slow
def test_appended_rows_are_emitted_once_through_compactions_and_restarts(table, tmp_path, seed):
    random, ids, emitted = Random(seed), count(4), []
    table.append(rows(0, 1))
    table.append(rows(2, 3))
    stream = Stream(flow.folder(table.name), tmp_path / "state", workers=2)
    for step in random.choices(["append", "compact", "restart", "read some", "read"], k=16):
        if step == "append":
            table.append(rows(next(ids), next(ids)))
        elif step == "compact":
            table.compact()
        elif step == "restart":
            stream.restart(random.randint(1, 4))
        else:
            emitted += stream.ids(1 if step == "read some" else None)
    assert sorted(emitted + stream.ids()) == list(range(next(ids)))


@pytest.mark.slow
def test_a_delete_stops_a_stream_unless_changes_are_skipped(table, tmp_path, caplog):
    table.append(rows(0, 1, 2))
    stream = Stream(flow.folder(table.name), tmp_path / "state", workers=2)
    assert stream.ids() == [0, 1, 2]
    table.delete("id = 2")
    table.append(rows(3))
    for _ in range(2):
        with pytest.raises(InputError, match=r"updates or deletes rows.*pass skip_changes=True"):
            stream.poll()
        stream.restart(3)
    stream.restart(source=flow.folder(table.name, skip_changes=True))
    assert stream.ids() == [3]
    assert "which updates or deletes rows" in caplog.text


@pytest.mark.slow
def test_expired_commits_stop_a_stream_only_if_it_has_not_read_them(table, tmp_path):
    table.append(rows(0, 2))
    stream = Stream(flow.folder(table.name), tmp_path / "state")
    table.append(rows(4))
    assert stream.ids() == [0, 2, 4]
    table.append(rows(6))
    table.expire()
    assert stream.ids() == [6]
    table.append(rows(8))
    table.compact()
    table.append(rows(10))
    table.expire()
    with pytest.raises(InputError, match="cannot tell the new rows"):
        stream.poll()


def test_expired_iceberg_appends_are_still_emitted(request, tmp_path):
    table = tables.create("iceberg", request, SCHEMA)
    table.append(rows(0))
    stream = Stream(flow.folder(table.name), tmp_path / "state")
    assert stream.ids() == [0]
    for number in (1, 2, 3):
        table.append(rows(number))
    table.expire()
    stream.restart(2)
    assert stream.ids() == [1, 2, 3]
    first = table.table.current_snapshot().snapshot_id
    table.append(rows(4))
    stream.restart()
    assert stream.ids() == [4]
    table.table.manage_snapshots().rollback_to_snapshot(first).commit()
    stream.restart()
    with pytest.raises(InputError, match="rolled back to before rows that were read"):
        stream.poll()


@seeds(6, 150)
@pytest.mark.slow
def test_an_iceberg_stream_has_the_rows_of_the_table_or_stops_after_a_rollback(
    request, tmp_path, seed
):
    """Each commit has one row, so that row counts cannot tell two histories apart."""
    random, table = Random(seed), tables.create("iceberg", request, SCHEMA)
    content = {}

    def grow(commits):
        for _ in range(commits):
            before = content.get(table.table.metadata.current_snapshot_id, [])
            table.append(rows(len(content)))
            content[table.table.metadata.current_snapshot_id] = [*before, len(content)]
        return content[table.table.metadata.current_snapshot_id]

    def switch(snapshot):
        table.table.manage_snapshots().set_current_snapshot(snapshot_id=snapshot).commit()

    grow(3)
    switch(random.choice(list(content)))
    read = grow(1)
    stream = Stream(flow.folder(table.name), tmp_path / "state")
    assert stream.ids() == read
    switch(list(content)[-1 - seed % 3])
    current = grow(1 + seed // 3 % 2)
    if random.random() < 0.8:
        table.expire()
    stream.restart(2)
    if set(read) <= set(current):
        assert read + stream.ids() == current
    else:
        with pytest.raises(InputError, match="cannot tell the new rows"):
            stream.poll()


@pytest.mark.parametrize("skips", [True, False])
def test_the_rows_that_a_delta_restore_brings_back_are_emitted_once(
    request, tmp_path, skips, caplog
):
    (table := tables.create("delta", request, SCHEMA, by=["p"])).append(rows(0, 1))
    stream = Stream(flow.folder(table.name, skip_changes=skips), tmp_path / "state")
    emitted = stream.ids() if skips else []
    table.delete("p = 1")
    emitted += stream.ids()
    DeltaTable(table.name).restore(1)
    table.append(rows(2))
    assert emitted + stream.ids() == [0, 1, 2]
    assert ("skipped version 3 (RESTORE)" in caplog.text) == skips


def test_a_restore_of_rows_whose_deletion_was_skipped_is_refused(request, tmp_path):
    (table := tables.create("delta", request, SCHEMA, by=["p"])).append(rows(0, 1))
    stream = Stream(flow.folder(table.name, skip_changes=True), tmp_path / "state")
    assert stream.ids() == [0, 1]
    table.delete("p = 1")
    assert stream.ids() == []
    DeltaTable(table.name).restore(1)
    table.append(rows(2))
    stream.restart(source=flow.folder(table.name))
    with pytest.raises(InputError, match=r"version 3 \(RESTORE\) brings back rows"):
        stream.poll()
    stream.restart(source=flow.folder(table.name, on_repeat="skip"))
    assert stream.ids() == [2]


def test_a_new_field_in_a_watched_folder_is_reported(tmp_path, caplog):
    (folder := tmp_path / "in").mkdir()
    stream = Stream(flow.folder(folder), tmp_path / "state")
    for number, nested in enumerate([{"a": 1}, {"a": 1}, {"a": 1, "b": 2}, {"b": 2}]):
        (folder / f"{number}.jsonl").write_text(json.dumps({"id": number, "s": nested}))
        assert stream.ids() == [number]
        assert caplog.text.count("earlier files lack") == (number >= 2)
    assert "2.jsonl: earlier files lack the field 's.b'" in caplog.text


def test_a_replaced_delta_table_stops_a_stream(request, tmp_path):
    tables.create("delta", request, SCHEMA).append(rows(0))
    stream = Stream(flow.folder(tmp_path / "t"), tmp_path / "state")
    assert stream.ids() == [0]
    shutil.rmtree(tmp_path / "t")
    tables.create("delta", request, SCHEMA).append(rows(1))
    with pytest.raises(InputError, match="it was replaced by another table"):
        stream.poll()


def test_several_versions_of_a_table_revive_no_row(request):
    table = tables.create("iceberg", request, SCHEMA)
    table.append(rows(0, 1))
    old = table.table.metadata_location
    table.delete("id = 0")
    new, every = table.table.metadata_location, f"{table.table.location()}/metadata/*.metadata.json"
    for inputs in ((old, new), (new, old), (old, table.name), (every,)):
        with pytest.raises(InputError, match="two versions of the table"):
            read_as_job(*inputs)
    assert read_as_job(new, table.name)[1] == rows(1)
    assert read_as_job(old)[1] == rows(0, 1)


@pytest.mark.slow
def test_equality_deletes_remove_only_earlier_rows(read, request, tmp_path):
    table = tables.create("iceberg", request, SCHEMA)
    table.append([*rows(0, 1, 2), {"id": 3, "p": None}])
    keys = pa.schema([pa.field("p", pa.int64(), metadata={"PARQUET:field_id": "2"})])
    pq.write_table(pa.table({"p": [0, None]}, keys), path := tmp_path / "deletes.parquet")
    file = DataFile.from_args(
        content=DataFileContent.EQUALITY_DELETES,
        file_path=str(path),
        file_format=FileFormat.PARQUET,
        partition=Record(),
        record_count=2,
        file_size_in_bytes=path.stat().st_size,
        equality_ids=[2],
    )
    file.spec_id = 0
    with table.table.transaction() as change, change.update_snapshot().fast_append() as snapshot:
        snapshot.append_data_file(file)
    table.append(rows(4))
    for reader in ALL:
        assert read(reader, table.name)["id"].to_pylist() == [1, 4], reader


@pytest.mark.slow
def test_the_positions_of_a_folder_stay_small(tmp_path, monkeypatch):
    monkeypatch.setattr(watching, "lane_of", lambda name: "0")
    monkeypatch.setattr(watching, "SEGMENTS_PER_SWEEP", 2)
    (folder := tmp_path / "in").mkdir()
    stream, ids = Stream(flow.folder(folder), tmp_path / "state"), count()
    for turn in range(24):
        for number in (new := [next(ids) for _ in range(40 if turn % 8 == 0 else 5)]):
            pq.write_table(pa.table({"id": [number]}), folder / f"{number}.parquet")
        assert stream.ids() == new
        stream.restart() if turn % 3 == 0 else None
        assert len(json.dumps(stream.positions)) < 400
    assert len(stream.store.names("job/sources/")) < 12
    stream.restart(2)
    assert stream.ids() == []


def test_commits_before_a_new_column_have_it_too(request, tmp_path):
    (table := tables.create("delta", request, SCHEMA)).append(rows(0))
    stream = Stream(flow.folder(table.name), tmp_path / "state")
    assert stream.ids() == [0]
    table.append(rows(1))
    wider = pa.table({"id": [2], "p": [0], "new": ["x"]})
    write_deltalake(table.name, wider, mode="append", schema_mode="merge")
    assert stream.poll()["new"].to_pylist() == [None, "x"]


@seeds(2, 40)
@pytest.mark.slow
def test_a_transaction_that_changes_rows_is_skipped_whole(request, tmp_path, seed, caplog):
    random, ids = Random(seed), count(10)
    table = tables.create("iceberg", request, SCHEMA)
    table.append(rows(*range(10)))
    stream = Stream(flow.folder(table.name, skip_changes=True), tmp_path / "state")
    emitted, expected = stream.ids(), list(range(10))
    for doomed in range(7):
        steps, added = random.choices(["append", "append", "nothing"], k=2), []
        steps.insert(random.randrange(3), random.choice(["delete", "append"]))
        with table.table.transaction() as change:
            for step in steps:
                if step == "append":
                    added.append(next(ids))
                    change.append(pa.Table.from_pylist(rows(added[-1]), SCHEMA))
                elif step == "delete":
                    change.delete(f"id = {doomed}")
                else:
                    change.set_properties(turn=doomed)
        expected += [] if "delete" in steps else added
        if random.random() < 0.3 or doomed == 6:
            stream.restart(random.randint(1, 3))
            emitted += stream.ids()
    assert emitted == expected
    assert "are gone" not in caplog.text


def test_a_transaction_whose_end_is_unknown_is_refused(request, tmp_path):
    table = tables.create("iceberg", request, SCHEMA)
    table.append(rows(0))
    stream = Stream(flow.folder(table.name, skip_changes=True), tmp_path / "state")
    assert stream.ids() == [0]
    table.table.overwrite(pa.Table.from_pylist(rows(1), SCHEMA))
    for entry in table.table.metadata.metadata_log:
        table.table.io.delete(entry.metadata_file)
    stream.restart()
    with pytest.raises(InputError, match="may have been committed together with snapshot"):
        stream.poll()
    stream.restart(source=flow.folder(table.name, skip_changes=True, on_repeat="read"))
    assert stream.ids() == [1]


def test_the_files_of_a_table_are_forgotten_once_its_cursor_has_passed(
    request, tmp_path, monkeypatch
):
    monkeypatch.setattr(following, "lane_of", lambda name: "0")
    monkeypatch.setattr(watching, "LISTED_MAX", 2)
    table = tables.create("delta", request, SCHEMA, by=["id"])
    table.append(rows(*range(20)))
    stream, emitted = Stream(flow.folder(table.name), tmp_path / "state"), []
    for _ in range(3):
        emitted += stream.ids(5)
        stream.restart()
    assert sorted(emitted + stream.ids()) == list(range(20))
    assert stream.positions["0"]["done"] == {}
    [segment] = stream.positions["0"]["segments"]
    [stored] = (name for name in stream.store.names("job/") if name.endswith(segment))
    assert zlib.decompress(stream.store.read(stored)) == b"{}"


def test_unread_rows_that_were_vacuumed_stop_a_stream(request, tmp_path):
    (table := tables.create("delta", request, SCHEMA)).append(rows(0))
    stream = Stream(flow.folder(table.name), tmp_path / "state")
    assert stream.ids() == [0]
    table.append(rows(1))
    table.compact()
    DeltaTable(table.name).vacuum(0, dry_run=False, enforce_retention_duration=False)
    with pytest.raises(
        InputError, match="has unread rows of its table, but was deleted, as by VACUUM"
    ):
        stream.poll()
