"""The stored plan. The literals here are stored formats: do not update them to fix a test."""

import json

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ConfigError, NewerFormatError
from laminar.flow.control.plan_migration import entries
from laminar.flow.control.preparation import prepared
from laminar.flow.execution_plan import make_plan
from laminar.storage.opening import open_store

KEYED = flow.read(flow.batches(iter)).event_time("at").key_by("k")
SELF_JOIN_0_1 = {
    "format": 2,
    "steps": [
        *("read batches into 0", "read batches into 1", "key_by k", "key_by k"),
        *("join within 1000000 us", "write parquet"),
    ],
    "inputs": {"0": 1, "1": 1},
}


@pytest.fixture
def record(tmp_path):
    (tmp_path / "job").mkdir()
    (tmp_path / "job/plan").write_text(json.dumps(SELF_JOIN_0_1))
    return tmp_path / "job/plan"


def resume(record, **options):
    job = KEYED.join(KEYED, within=1, **options).write(flow.parquet(record.parents[1] / "out"))
    return prepared(job, open_store(record.parents[1]), "job", resuming=True)


@pytest.mark.parametrize(
    ("stream", "entry"),
    [
        (
            KEYED.window(2, 1, timezone="UTC").aggregate(n="count"),
            (
                '{"op": "aggregate", "columns": [["n", null, "count"]], '
                '"window_us": [2000000, 1000000], "timezone": "UTC"}'
            ),
        ),
        (
            KEYED.session(1).fold(print, {"n": pa.int8()}),
            '{"op": "fold", "columns": [["n", "int8"]], "session_us": 1000000}',
        ),
        (
            KEYED.at_end().top(2, "v"),
            '{"op": "top", "n": 2, "order": [["v", true]], "ties": false, "at_end": true}',
        ),
        (KEYED.ttl(5).deduplicate(), '{"op": "deduplicate", "ttl": true}'),
        (
            KEYED.join_asof(KEYED, within=0, how="left", right_columns={"v": pa.int8()}),
            '{"op": "join_asof", "within_us": 0, "how": "left", "right_columns": [["v", "int8"]]}',
        ),
    ],
)
def test_identifiers_are_stable(stream, entry):
    sides = range(len(stream.step.inputs))
    assert entries(make_plan(stream.write(flow.parquet("out")))) == [
        {"op": "read", "kind": "batches", "links": [str(side) for side in sides]},
        *({"op": "input", "key": ["k"], "side": side} for side in sides),
        json.loads(entry),
        {"op": "write", "kind": "parquet"},
    ]


def test_an_old_record_is_migrated_and_keeps_both_positions_of_a_shared_source(record):
    for _ in range(2):
        assert len(resume(record).sources) == 2
        assert json.loads(record.read_text())["format"] == 9


def test_an_interrupted_migration_resumes(record):
    resume(record)
    record.rename(record.with_name("plan.next"))
    assert len(resume(record).sources) == 2


def test_a_new_option_does_not_match_an_old_record(record):
    with pytest.raises(ConfigError, match="step 5 was 'join within 1000000 us'"):
        resume(record, how="left", right_columns={})
    assert json.loads(record.read_text()) == SELF_JOIN_0_1


def test_a_newer_record_is_refused_by_name_and_left_unmodified(record):
    record.write_text('{"format": 10, "graph": 1}')
    with pytest.raises(NewerFormatError, match="job/plan has flow plan format version 10"):
        resume(record)
    assert record.read_text() == '{"format": 10, "graph": 1}'
