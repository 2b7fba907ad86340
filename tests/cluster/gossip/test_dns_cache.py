"""What a name stands for, while nobody waits for the answer."""

import pytest

from laminar.cluster.gossip.dns_cache import DnsCache

NAME, ADDR, OTHER = "a.example:1", "10.0.0.1:1", "10.0.0.2:1"


@pytest.fixture
def cache():
    """With what was found for the name at time 0."""
    cache = DnsCache(5.0, names_max=3)
    assert cache.look_up(NAME, 0.0) == ()
    cache.answer(cache.unresolved.pop(), (ADDR,), 0.0)
    return cache


def test_a_numeric_address_stands_for_itself(cache):
    assert cache.look_up(ADDR, 0.0) == cache.known(ADDR) == (ADDR,)
    assert cache.look_up("[::1]:1", 0.0) == ("[::1]:1",)
    assert cache.unresolved == []


def test_a_name_is_looked_up_again_when_the_answer_is_old_and_good_until_then(cache):
    assert cache.look_up(NAME, 4.9) == (ADDR,)
    assert cache.unresolved == []
    for now in (5.0, 50.0):
        assert cache.look_up(NAME, now) == (ADDR,)
    assert cache.unresolved == [NAME]  # once, however long that takes
    cache.answer(cache.unresolved.pop(), (OTHER,), 60.0)
    assert cache.look_up(NAME, 60.0) == (OTHER,)


def test_a_lookup_that_fails_changes_nothing_and_is_tried_again(cache):
    cache.look_up(NAME, 5.0)
    cache.answer(cache.unresolved.pop(), (), 5.0)
    assert cache.look_up(NAME, 9.9) == (ADDR,)
    assert cache.unresolved == []
    cache.look_up(NAME, 10.0)
    assert cache.unresolved == [NAME]


def test_of_several_addresses_each_comes_first_in_its_turn(cache):
    cache.record_source(NAME, ADDR)
    assert cache.known(NAME) == (ADDR,)
    cache.record_source(NAME, OTHER)  # DNS has not heard of its move yet
    assert {cache.look_up(NAME, 0.0)[0] for _ in range(2)} == {ADDR, OTHER}
    assert sorted(cache.look_up(NAME, 0.0)) == [ADDR, OTHER]


def test_only_so_many_names_are_remembered(cache):
    for number in range(10):
        cache.look_up(f"{number}.example:1", 0.0)
        cache.answer(cache.unresolved[-1], (ADDR,), 0.0)
    known = [number for number in range(10) if cache.known(f"{number}.example:1")]
    assert known == [7, 8, 9]
    assert cache.known(NAME) == ()
