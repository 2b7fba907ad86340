"""The fault-injecting store, and the guarantees that it keeps."""

from collections import Counter
from random import Random

import pytest

from laminar.errors import AlreadyExistsError, ConfigError, NotDurableError, StoreError
from laminar.testing.faulty_store import FaultyStore, StoreFaults
from laminar.testing.storage import STORE_CHECKS


@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_without_faults_it_keeps_the_contract(check):
    check(FaultyStore(Random(1)))


def outcome(fault):
    """Count the errors of creating objects with ``fault``, and the resulting contents."""
    store = FaultyStore(Random(1), StoreFaults(**{fault: 1.0}))
    seen = Counter()
    for number in range(100):
        with pytest.raises(StoreError, match=fault) as raised:
            store.create(f"{number}", b"content")
        seen[type(raised.value)] += 1
        seen[bytes(store.read(f"{number}")) if store.names(f"{number}") else None] += 1
    assert store.happened == {fault: 100}
    return seen, store


def test_each_fault_has_its_documented_effect():
    assert outcome("refused")[0] == {StoreError: 100, None: 100}
    assert outcome("answer_lost")[0] == {StoreError: 100, b"content": 100}
    seen, _ = outcome("sync_failed")
    assert seen[NotDurableError] == 100
    assert seen[None] > 20 < seen[b"content"]
    seen, _ = outcome("torn")
    assert seen[b"cont"] > 0 == seen[b"content"]


def test_a_late_object_appears_unless_the_name_is_taken():
    seen, store = outcome("late")
    assert seen[None] > 20
    store.faults = StoreFaults()
    while len(store.names()) < 100:
        pass
    store.faults = StoreFaults(late=1.0)
    with pytest.raises(StoreError):
        store.create("log/1", b"old")
    store.faults = StoreFaults()
    winner = b"new"
    try:
        store.create("log/1", winner)
    except AlreadyExistsError:
        winner = b"old"
    assert {bytes(store.read("log/1")) for _ in range(50)} == {winner}


def test_a_retried_create_succeeds():
    store = FaultyStore(Random(2), StoreFaults(refused=0.2, answer_lost=0.2, late=0.2))
    for number in range(100):
        while True:
            try:
                store.create(f"{number}", b"mine")
                break
            except AlreadyExistsError:
                raise
            except StoreError:
                continue
    assert len(store.names()) == 100
    assert set(store.happened) == {"refused", "answer_lost", "late"}


def test_invalid_probabilities_are_refused():
    with pytest.raises(ConfigError, match="sum to at most 1"):
        StoreFaults(refused=0.6, torn=0.6)
    with pytest.raises(ConfigError, match="sum to at most 1"):
        StoreFaults(refused=-0.1)
