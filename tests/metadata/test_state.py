"""``MetadataState`` against a dictionary model."""

import hypothesis.strategies as st
import pytest
from hypothesis import given

from laminar.metadata.commands import (
    Begin,
    Conflict,
    Done,
    End,
    Grant,
    Refused,
    Transaction,
    encode_command,
)
from laminar.metadata.state import MetadataState
from laminar.metadata.store import Item
from laminar.testing.metadata import apply

KEYS = ["", "a", "a/1", "a/2", "b", "ä"]
MIB = 1 << 20


class Store:
    """A state with a session, and leases by number."""

    def __init__(self, history=MIB):
        self.state = MetadataState(history)
        self.session = self.do(Begin(100)).number
        self.number = 0

    def do(self, command):
        return self.state.apply(encode_command(command))

    def commit(self, changes, when=None, lease=0, answered=0, bytes_max=MIB):
        self.number += 1
        ids = self.session, self.number, answered
        transaction = Transaction(*ids, changes, when or {}, lease, bytes_max)
        return self.do(transaction), transaction


changes = st.dictionaries(
    st.sampled_from(KEYS[1:]), st.none() | st.binary(max_size=3), min_size=1, max_size=3
)
steps = st.lists(
    st.tuples(st.just("commit"), changes, st.booleans())
    | st.tuples(st.just("conditional"), changes, st.sampled_from(KEYS[1:]), st.integers(-1, 1))
    | st.tuples(st.sampled_from(["save", "retry", "grant", "end"])),
    max_size=30,
)


class Model:
    """Applies each step to the state and to a dictionary."""

    def __init__(self, history):
        self.store, self.items = Store(history), {}
        self.lease, self.leased = 0, set()
        self.last = Done(self.store.session), Begin(1)
        self.watched = {prefix: {} for prefix in KEYS}
        self.watched_at = 0

    def save(self):
        saved = self.store.state.save()
        self.store.state.load(saved)
        assert self.store.state.save() == saved

    def grant(self):
        self.lease, self.leased = self.store.do(Grant(1.0)).number, set()

    def end(self):
        self.store.do(End((self.lease,)))
        for key in self.leased:
            del self.items[key]
        self.lease, self.leased = 0, set()

    def retry(self):
        result, command = self.last
        before = self.store.state.revision
        if isinstance(command, Transaction):
            assert self.store.do(command) == result
            assert self.store.state.revision == before

    def conditional(self, changes, key, difference):
        found = self.items[key].revision if key in self.items else 0
        before = self.store.state.revision
        self.last = self.store.commit(changes, {key: found + difference})
        if difference:
            assert self.last[0] == Conflict(key, found)
            assert self.store.state.revision == before
        else:
            self.change(changes, before + 1, leased=False)

    def commit(self, changes, leased):
        before = self.store.state.revision
        leased = leased and self.lease > 0
        self.last = self.store.commit(changes, lease=self.lease if leased else 0)
        self.change(changes, before + 1, leased)

    def change(self, changes, revision, leased):
        for key, value in changes.items():
            self.items.pop(key, None)
            self.leased.discard(key)
            if value is not None:
                self.items[key] = Item(value, revision)
                self.leased |= {key} if leased else set()
        assert self.last[0] == Done(self.store.state.revision)

    def check(self):
        state = self.store.state
        for prefix, watched in self.watched.items():
            expected = {
                key: self.items[key] for key in sorted(self.items) if key.startswith(prefix)
            }
            assert list(state.items(prefix)) == list(expected.items())
            updates = state.updates(prefix, self.watched_at)
            if updates is None:
                watched.clear()
                watched.update(expected)
            for update in updates or ():
                apply(update, watched)
            assert watched == expected
        self.watched_at = state.revision
        assert state.bytes == sum(len(key) + len(item.value) + 64 for key, item in state.items())
        assert len(state) == len(self.items)


@given(steps, st.sampled_from([0, 300, MIB]))
def test_the_state_matches_a_dictionary_with_revisions(steps, history):
    model = Model(history)
    for kind, *details in steps:
        getattr(model, kind)(*details)
        model.check()


def test_a_retried_transaction_is_applied_once():
    store = Store()
    first, transaction = store.commit({"k": b"1"})
    store.commit({"k": b"2"})
    assert store.do(transaction) == first
    assert store.state.get("k").value == b"2"
    _, late = store.commit({"k": b"3"})
    store.commit({"k": b"4"}, answered=store.number)
    assert store.do(late) == Refused("late")  # the client already has its response
    assert store.state.get("k").value == b"4"


def test_an_evicted_session_is_refused():
    store = Store()
    store.state = MetadataState(0, sessions_max=2)
    first, second = (store.do(Begin(1)).number for _ in range(2))
    store.session = first
    assert store.commit({"k": b"1"})[0] == Done(2)
    store.do(Begin(1))  # evicts the second, the least recently used
    store.session = second
    assert store.commit({"k": b"2"})[0] == Refused("session")
    store.session = first
    assert store.commit({"k": b"2"})[0] == Done(3)


def test_a_full_store_accepts_a_transaction_that_shrinks_it():
    store = Store()
    store.commit({"k": bytes(100)}, bytes_max=200)
    assert store.commit({"l": bytes(100)}, bytes_max=200)[0] == Refused("full")
    assert store.commit({"k": bytes(99), "l": None}, bytes_max=100)[0] == Done(102)


def test_a_lease_that_ended_is_refused():
    store = Store()
    lease = store.do(Grant(1.0)).number
    store.do(End((lease,)))
    assert store.commit({"k": b""}, lease=lease)[0] == Refused("lease")


def test_the_keys_of_a_large_lease_are_deleted_in_batches():
    store = Store()
    lease = store.do(Grant(1.0)).number
    for start in range(0, 250, 50):
        store.commit({f"k{number}": b"" for number in range(start, start + 50)}, lease=lease)
    before = store.state.revision
    store.do(End((lease,)))
    assert [len(update.items) for update in store.state.updates("", before)] == [100, 100, 50]
    assert len(store.state) == 0


@pytest.mark.parametrize("missed", [0, 1, 2])
def test_a_follower_copy_keeps_the_history_unless_it_skipped_a_revision(missed):
    store, copy = Store(), MetadataState(MIB)
    store.commit({"k": b"1", "l": b"1"})
    copy.load(store.state.save())
    at = copy.revision
    for number in range(missed):
        store.commit({"k": b"%d" % number, "l": None})
    copy.follow(store.state.save())
    assert copy.updates("", at) == (None if missed > 1 else store.state.updates("", at))
