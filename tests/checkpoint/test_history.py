"""How a new coordinator reads an intact or damaged log."""

import msgspec
import pytest

from laminar.checkpoint.history import History, is_finished, read_history
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint, Finished, Generation
from laminar.config import CHECKPOINTS_AHEAD_MAX
from laminar.errors import AlreadyExistsError, ConfigError, CorruptObjectError
from laminar.storage.local.folder_store import FolderStore


def generation(**fields):
    common = {
        "job": "sums",
        "coordinator": "a",
        "incarnation": "1",
        "nodes": ("a", "b"),
        "vnodes": 8,
    }
    return Generation(**common | fields)


def checkpoint(id_, **fields):
    common = {
        "job": "sums",
        "id": id_,
        "epoch": 1,
        "coordinator": "a",
        "incarnation": "1",
        "nodes": ("a", "b"),
        "vnodes": 8,
        "positions": {"split": id_},
        "state": {},
        "transactions": {},
        "transactional": False,
    }
    return Checkpoint(**common | fields)


@pytest.fixture
def store(tmp_path):
    return FolderStore(tmp_path)


@pytest.fixture
def log(store):
    return StoreLog(store, "sums")


def write(log, *records):
    for number, record in enumerate(records, 1):
        log.append(number, record)


def damage(tmp_path, number, how):
    path = tmp_path / "sums" / "log" / f"{number:012}"
    path.chmod(0o644)
    content = path.read_bytes()
    if how == "altered":
        path.write_bytes(content.replace(b'"split"', b'"spilt"'))
    elif how == "truncated":
        path.write_bytes(content[:-20])
    elif how == "emptied":
        path.write_bytes(b"")
    else:
        path.unlink()


DAMAGES = ["altered", "truncated", "emptied"]


def test_an_empty_log_has_an_empty_history(log):
    assert read_history(log) == History()
    assert not is_finished(log)


def test_the_last_checkpoint_is_found_whatever_follows_it(log):
    write(log, generation(), checkpoint(1), checkpoint(2), generation(restores=3, ids_after=5))
    history = read_history(log)
    assert (history.newest, history.restores, history.checkpoint.id) == (4, 3, 2)
    assert history.ids_after == 5 + CHECKPOINTS_AHEAD_MAX


def test_a_finished_job_is_known_by_its_last_record(log):
    end = Finished(job="sums", epoch=1, coordinator="a", incarnation="1", restores=2)
    write(log, generation(), checkpoint(1), end)
    assert read_history(log).finished
    assert is_finished(log)


@pytest.mark.parametrize("how", DAMAGES)
def test_a_damaged_checkpoint_falls_back_to_the_previous_one(tmp_path, log, how, caplog):
    write(log, generation(), checkpoint(1), checkpoint(2))
    damage(tmp_path, 3, how)
    history = read_history(log)
    assert (history.newest, history.restores, history.checkpoint.id) == (3, 2, 1)
    assert history.ids_after >= 2 + CHECKPOINTS_AHEAD_MAX
    assert "000000000003" in caplog.text


@pytest.mark.parametrize("how", DAMAGES)
def test_fallback_past_possibly_committed_output_is_refused(tmp_path, log, how):
    write(log, generation(), checkpoint(1, transactional=True), checkpoint(2, transactional=True))
    damage(tmp_path, 3, how)
    with pytest.raises(CorruptObjectError, match=r"000000000003.*written twice"):
        read_history(log)


@pytest.mark.parametrize("how", DAMAGES)
def test_a_damaged_log_without_an_earlier_checkpoint_is_refused(tmp_path, log, how):
    write(log, generation(), checkpoint(1))
    damage(tmp_path, 2, how)
    with pytest.raises(CorruptObjectError, match="000000000002"):
        read_history(log)


def test_a_damaged_checkpoint_that_a_later_epoch_restores_is_skipped(tmp_path, log):
    write(log, generation(), checkpoint(1), checkpoint(2), generation(restores=3, ids_after=2))
    damage(tmp_path, 3, "altered")
    assert read_history(log).checkpoint.id == 1


def test_a_checkpoint_with_damaged_chunks_is_skipped(log):
    write(log, generation(), checkpoint(1), checkpoint(2), generation(restores=3, ids_after=2))
    assert read_history(log, before=3, reason="a chunk is torn").checkpoint.id == 1
    with pytest.raises(CorruptObjectError, match="a chunk is torn"):
        read_history(log, before=2, reason="a chunk is torn")


def test_the_log_of_another_job_or_format_is_refused(store, tmp_path, log):
    write(log, generation())
    record = store.read(log.name(1)).to_pybytes()
    store.create("other/log/000000000001", record)
    with pytest.raises(ConfigError, match="belongs to the job 'sums'"):
        read_history(StoreLog(store, "other"))
    store.create("future/log/000000000001", record.replace(b"log 1", b"log 2"))
    with pytest.raises(ConfigError, match="job log format version 2"):
        read_history(StoreLog(store, "future"))


def test_a_replaced_coordinator_is_fenced_after_the_log_is_trimmed(log):
    """While it was paused, its successor trimmed the log past its next record number."""
    write(log, generation(), checkpoint(1), checkpoint(2), checkpoint(3, oldest=3))
    with pytest.raises(AlreadyExistsError):
        log.append(2, checkpoint(9))
    log.trim(3)
    assert log.numbers() == [3, 4]
    with pytest.raises(AlreadyExistsError):
        log.append(2, checkpoint(9))
    assert read_history(log).checkpoint.id == 3


def test_the_incarnation_of_a_checkpoint_keeps_its_stored_name():
    assert msgspec.to_builtins(checkpoint(1, incarnation="abc"))["life"] == "abc"
