"""``laminar checkpoints``."""

import json

import pytest

from laminar.checkpoint.log import StoreLog
from laminar.cli.main import main
from laminar.state.snapshot import ChunkRef
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import checksum
from tests.checkpoint.test_history import checkpoint, damage, generation


@pytest.fixture
def store(tmp_path):
    """Two checkpoints, which share a chunk."""
    store = FolderStore(tmp_path)
    chunks = []
    for number in (1, 2):
        data = bytes(1000 * number)
        store.create(f"sums/state/{number}/a/totals", data)
        chunks.append(ChunkRef(f"sums/state/{number}/a/totals", len(data), checksum(data), 10))
    log = StoreLog(store, "sums")
    log.append(1, generation())
    log.append(2, checkpoint(1, state={"totals": {"a": chunks[:1]}}))
    log.append(3, checkpoint(2, state={"totals": {"a": chunks}}, created_at=1.0, duration_s=0.25))
    return store


def test_checkpoints_are_listed_and_shown(tmp_path, store, capsys):
    assert main(["checkpoints", "list", str(tmp_path)]) == 0
    head, first, second = capsys.readouterr().out.splitlines()
    assert head.split() == ["JOB", "ID", "COMPLETED", "DURATION", "STATE", "NODES"]
    assert first.split()[:2] == ["sums", "1"]
    assert second.split() == ["sums", "2", "1970-01-01T00:00:01Z", "0.2", "s", "2.9", "KiB", "2"]
    assert main(["checkpoints", "show", str(tmp_path)]) == 0
    assert "state of totals: 2.9 KiB in 2 chunks" in capsys.readouterr().out
    assert main(["checkpoints", "show", str(tmp_path), "1", "--json"]) == 0
    assert [each["id"] for each in json.loads(capsys.readouterr().out)] == [1]


def test_verify_names_damaged_objects(tmp_path, store, capsys):
    assert main(["checkpoints", "verify", str(tmp_path)]) == 0
    assert "all checkpoints are intact" in capsys.readouterr().out
    store.delete("sums/state/2/a/totals")
    damage(tmp_path, 2, "truncated")
    assert main(["checkpoints", "verify", str(tmp_path)]) == 1
    record, chunk = capsys.readouterr().out.splitlines()
    assert "sums/log/000000000002" in record
    assert "checkpoint 2" in chunk
    assert "sums/state/2/a/totals" in chunk


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["list", "{}/nowhere"], "is not a folder"),
        (["list", "{}", "--job", "other"], "has no job other; available jobs: sums"),
        (["show", "{}", "99"], "no such checkpoint"),
    ],
)
def test_a_missing_store_job_or_checkpoint_is_a_usage_error(
    tmp_path, store, capsys, arguments, message
):
    arguments = [each.format(tmp_path) for each in arguments]
    assert main(["checkpoints", *arguments]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("moment", ["log/000000000002", "state/1/a/totals"])
def test_verify_ignores_objects_that_retention_deletes_concurrently(
    tmp_path, store, monkeypatch, moment
):
    log, read = StoreLog(store, "sums"), FolderStore.read
    log.append(4, checkpoint(3))

    def read_after_retention(self, name, *span):
        if name.endswith(moment):
            log.trim(4)
            store.delete("sums/state/1/a/totals")
        return read(self, name, *span)

    monkeypatch.setattr(FolderStore, "read", read_after_retention)
    assert main(["checkpoints", "verify", str(tmp_path)]) == 0
