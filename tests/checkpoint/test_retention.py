"""Retention deletes only objects that no kept checkpoint needs."""

import random

import pytest

from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.retention import clean
from laminar.errors import CorruptObjectError
from laminar.state.snapshot import ChunkRef
from laminar.testing.faulty_store import FaultyStore
from tests.checkpoint.test_history import checkpoint, generation


@pytest.fixture
def store():
    """Three checkpoints, of which the oldest is not to be kept; ``old`` is still referred to."""
    store = FaultyStore(random.Random(0))
    log = StoreLog(store, "sums")
    log.append(1, generation())
    refs = {}
    for id_, names in ((1, ["old", "gone"]), (2, ["old"]), (3, ["old", "new"])):
        for name in names:
            refs.setdefault(name, ChunkRef(f"sums/state/{id_:012}-0-{name}", 1, 0, 1))
            store.create(refs[name].name, b"x")
        state = {"totals": {"a": [refs[name] for name in names]}}
        log.append(id_ + 1, checkpoint(id_, state=state, oldest=3 if id_ == 3 else 1))
    store.create("sums/state/000000000002-0-failed", b"x")
    store.create("sums/state/000000000004-0-under-way", b"x")
    store.create("others/state/000000000001-0-theirs", b"x")
    return store


def test_only_objects_that_no_kept_checkpoint_needs_are_deleted(store):
    clean(store, StoreLog(store, "sums"), "sums")
    assert store.names() == [
        "others/state/000000000001-0-theirs",
        "sums/log/000000000003",
        "sums/log/000000000004",
        "sums/state/000000000001-0-old",
        "sums/state/000000000003-0-new",
        "sums/state/000000000004-0-under-way",
    ]
    clean(store, StoreLog(store, "sums"), "sums")
    assert len(store.names()) == 6


def test_nothing_is_deleted_while_a_record_cannot_be_read(store):
    """The chunks that it refers to would be deleted."""
    store._objects["sums/log/000000000003"] = b""
    names = store.names()
    with pytest.raises(CorruptObjectError):
        clean(store, StoreLog(store, "sums"), "sums")
    assert store.names() == names
