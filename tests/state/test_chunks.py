"""The format version of state chunks."""

from dataclasses import asdict, replace

import msgspec
import pyarrow as pa
import pytest

from laminar import flow
from laminar.checkpoint.records import Checkpoint, decode_record, encode_record
from laminar.errors import NewerFormatError
from laminar.state.snapshot import ChunkRef
from laminar.storage.opening import open_store

ROWS = pa.table({"key": [1], "value": [2]})


@pytest.fixture
def chunk(tmp_path):
    state = flow.KeyedState(["key"])
    state.put(ROWS)
    return state.capture().write(open_store(tmp_path), "chunk")[0]


def restored(chunk, folder):
    state = flow.KeyedState(["key"])
    state.restore([([chunk], [0], 1)], open_store(folder))
    return state.rows()


def test_a_reference_without_a_version_is_version_1(chunk, tmp_path):
    fields = asdict(chunk)
    assert fields.pop("version") == 1
    assert restored(msgspec.convert(fields, ChunkRef), tmp_path) == ROWS


def test_a_newer_chunk_is_refused_by_name(chunk, tmp_path):
    newer = replace(chunk, version=2)
    message = f"{chunk.name} has state chunk format version 2"
    with pytest.raises(NewerFormatError, match=message):
        restored(newer, tmp_path)
    record = Checkpoint(
        **dict.fromkeys(["job", "coordinator", "incarnation"], "a"),
        **dict.fromkeys(["id", "epoch", "vnodes"], 1),
        nodes=("a",),
        positions={},
        state={"sums": {"a": [newer]}},
        transactions={},
        transactional=False,
    )
    with pytest.raises(NewerFormatError, match=message):
        decode_record("record", encode_record(record), "a")
