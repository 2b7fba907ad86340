"""The non-blocking DNS cache."""

import pytest

from laminar.cluster.gossip.dns_cache import DnsCache

NAME, ADDR, OTHER = "a.example:1", "10.0.0.1:1", "10.0.0.2:1"


@pytest.fixture
def cache():
    """A cache in which the name was resolved at time 0."""
    cache = DnsCache(5.0, names_max=3)
    assert cache.look_up(NAME, 0.0) == ()
    cache.answer(cache.unresolved.pop(), (ADDR,), 0.0)
    return cache


def test_numeric_address_needs_no_lookup(cache):
    assert cache.look_up(ADDR, 0.0) == cache.known(ADDR) == (ADDR,)
    assert cache.look_up("[::1]:1", 0.0) == ("[::1]:1",)
    assert cache.unresolved == []


def test_stale_entry_is_served_while_it_is_refreshed(cache):
    assert cache.look_up(NAME, 4.9) == (ADDR,)
    assert cache.unresolved == []
    for now in (5.0, 50.0):
        assert cache.look_up(NAME, now) == (ADDR,)
    assert cache.unresolved == [NAME]  # once, however long that takes
    cache.answer(cache.unresolved.pop(), (OTHER,), 60.0)
    assert cache.look_up(NAME, 60.0) == (OTHER,)


def test_failed_lookup_keeps_the_entry_and_is_retried(cache):
    cache.look_up(NAME, 5.0)
    cache.answer(cache.unresolved.pop(), (), 5.0)
    assert cache.look_up(NAME, 9.9) == (ADDR,)
    assert cache.unresolved == []
    cache.look_up(NAME, 10.0)
    assert cache.unresolved == [NAME]


@pytest.mark.parametrize("lookups", range(4))
def test_several_addresses_take_turns_whatever_is_looked_up_in_between(cache, lookups):
    cache.record_source(NAME, ADDR)
    assert cache.known(NAME) == (ADDR,)
    cache.record_source(NAME, OTHER)  # DNS does not have the new address yet
    used = set()
    for _ in range(2):
        used.add(cache.next_address(NAME, 0.0))
        for _ in range(lookups):
            assert sorted(cache.look_up(NAME, 0.0)) == [ADDR, OTHER]
    assert used == {ADDR, OTHER}


def test_cache_size_is_limited(cache):
    for number in range(10):
        cache.look_up(f"{number}.example:1", 0.0)
        cache.answer(cache.unresolved[-1], (ADDR,), 0.0)
    known = [number for number in range(10) if cache.known(f"{number}.example:1")]
    assert known == [7, 8, 9]
    assert cache.known(NAME) == ()
