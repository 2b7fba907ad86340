"""A contract test suite for any implementation of ``Store``.

::

    @pytest.mark.parametrize("check", STORE_CHECKS)
    def test_keeps_the_contract(check, tmp_path):
        check(MyStore(tmp_path))
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeAlias

from laminar.errors import (
    AlreadyExistsError,
    ConfigError,
    CorruptObjectError,
    LaminarError,
    NotFoundError,
)
from laminar.storage.store import NAME_LENGTH_MAX, PART_LENGTH_MAX, Store
from laminar.testing.contract import expect


def what_was_created_is_read(store: Store) -> None:
    """An object created from one buffer or several can be read in full or by range."""
    store.create("job/whole", b"0123456789")
    store.create("job/pieces", [b"01234", memoryview(b""), bytearray(b"56789")])
    store.create("job/nothing", b"")
    for name in ("job/whole", "job/pieces"):
        expect(bytes(store.read(name)), b"0123456789")
        expect(bytes(store.read(name, 4)), b"456789")
        expect(bytes(store.read(name, 2, 3)), b"234")
        expect(bytes(store.read(name, 9, 1)), b"9")
    expect(bytes(store.read("job/nothing")), b"")


def a_name_is_created_once(store: Store) -> None:
    """Creating an object again succeeds with equal content; other content is rejected."""
    store.create("a", b"first")
    for other in (b"second", b"firs", b"first!", b""):
        _expect_error(AlreadyExistsError, "a", store.create, "a", other)
    store.create("a", [b"fir", b"st"])
    expect(bytes(store.read("a")), b"first")


def one_of_many_creates_it(store: Store) -> None:
    """Exactly one of several concurrent writers succeeds, and its content is stored."""

    def attempt(number: int) -> int | None:
        try:
            store.create("log/1", b"%d" % number * 1000)
        except AlreadyExistsError:
            return None
        return number

    with ThreadPoolExecutor(8) as threads:
        winners = [number for number in threads.map(attempt, range(8)) if number is not None]
    expect(len(winners), 1)
    expect(bytes(store.read("log/1")), b"%d" % winners[0] * 1000)


def what_is_not_there_is_said_to_be(store: Store) -> None:
    """Reading a missing or deleted object, or past the end of one, is reported."""
    _expect_error(NotFoundError, "job/none", store.read, "job/none")
    store.delete("job/none")
    store.create("job/some", b"some")
    _expect_error(CorruptObjectError, "job/some", store.read, "job/some", 2, 3)
    store.delete("job/some")
    _expect_error(NotFoundError, "job/some", store.read, "job/some")
    expect(store.names(), [])
    store.create("job/some", b"another one")
    expect(bytes(store.read("job/some")), b"another one")


def names_are_listed_by_prefix(store: Store) -> None:
    """Listings are sorted and recursive; a prefix may end within a path segment."""
    expect(store.names(), [])
    expect(store.names("none/of/them"), [])
    everything = ["b", "job-2/log/1", "job/log/08", "job/log/09", "job/log/10", "job/state/x/y"]
    for name in reversed(everything):
        store.create(name, name.encode())
    expect(store.names(), everything)
    expect(store.names("job"), everything[1:])
    expect(store.names("job/"), everything[2:])
    expect(store.names("job/log/"), everything[2:5])
    expect(store.names("job/log/0"), everything[2:4])
    expect(store.names("job/log/08"), ["job/log/08"])


def names_stay_within_the_store(store: Store) -> None:
    """Names that could escape the store or are not portable are rejected; limits are exact."""
    refused = ("", "/", "/a", "a/", "a//b", "..", "../a", "a/../b", ".a", "a/.", "a\\b", "a\n", "ä")
    long = "x" * PART_LENGTH_MAX
    longest = "/".join([long] * 4 + ["y" * (NAME_LENGTH_MAX - 4 * PART_LENGTH_MAX - 4)])
    for name in (*refused, long + "x", longest + "y"):
        _expect_error(ConfigError, "", store.create, name, b"")
        _expect_error(ConfigError, "", store.read, name)
        _expect_error(ConfigError, "", store.delete, name)
    for name in ("a_b=c+d@e,f.g-h..i", "-a", longest):
        store.create(name, b"x")
        expect(bytes(store.read(name)), b"x")
        expect(store.names(name), [name])
        store.delete(name)


StoreCheck: TypeAlias = Callable[[Store], None]
"""One contract check, run on an empty store."""

STORE_CHECKS: tuple[StoreCheck, ...] = (
    what_was_created_is_read,
    a_name_is_created_once,
    one_of_many_creates_it,
    what_is_not_there_is_said_to_be,
    names_are_listed_by_prefix,
    names_stay_within_the_store,
)


def _expect_error(
    kind: type[LaminarError], named: str, call: Callable[..., object], *arguments: object
) -> None:
    try:
        got = call(*arguments)
    except kind as error:
        expect(named in str(error), True)
        return
    raise AssertionError(f"expected {kind.__name__}, got {got!r}")
