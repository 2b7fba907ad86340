"""``MetadataStore``: what a cluster agrees on, as every node sees it.

It is linearizable: whoever reads or commits sees all that was committed before. Each transaction
that changes something has a *revision*, higher than those before, and each key that of the
transaction which wrote it last.

``laminar.testing.metadata.check_metadata`` is this contract as a test suite.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from types import MappingProxyType
from typing import Final, NewType, Protocol

import msgspec

from laminar.config import MetadataConfig
from laminar.errors import ConfigError

LeaseId = NewType("LeaseId", int)

NO_LEASE: Final = LeaseId(0)
ABSENT: Final = 0
"""The revision of a key that is not there."""

KEYS_MAX: Final = 100
"""Most keys that one transaction changes, and most that it looks at: etcd takes few more."""

DURATION_S_MAX: Final = 86_400

NO_CONDITION: Final[Mapping[str, int]] = MappingProxyType({})


class Item(msgspec.Struct, frozen=True, gc=False):
    """What a key holds, since when."""

    value: bytes
    revision: int


class Update(msgspec.Struct, frozen=True):
    """What a watch tells at once: a transaction, or everything."""

    revision: int
    items: dict[str, Item | None]
    """What keys hold now; ``None`` for those that are gone."""
    complete: bool = False
    """Whether there is nothing but ``items``: forget what you knew."""


class MetadataStore(Protocol):
    """One node's handle on the store.

    Every call may raise :class:`~laminar.errors.MetadataUnavailableError` when the store does not
    answer within ``MetadataConfig.request_timeout_s``, and :class:`~laminar.errors.ConfigError`
    when a limit of :class:`~laminar.config.MetadataConfig` is broken.
    """

    async def get(self, key: str) -> Item | None:
        """What ``key`` holds, or ``None``."""

    async def scan(self, prefix: str = "") -> dict[str, Item]:
        """All keys that start with ``prefix``, sorted, as they are at one moment."""

    async def commit(
        self,
        changes: Mapping[str, bytes | None],
        when: Mapping[str, int] = NO_CONDITION,
        lease: LeaseId = NO_LEASE,
    ) -> int:
        """Set all keys in ``changes``, and delete those for ``None``, or do nothing.

        It is done if each key in ``when`` has the revision there: ``{"k": item.revision}`` is a
        compare-and-set, and ``{"k": ABSENT}`` creates a key. What is set vanishes with ``lease``.

        Returns the revision of the store, with the changes. Raises
        :class:`~laminar.errors.ConflictError` when a key has another revision, and
        :class:`~laminar.errors.LeaseLostError` when the lease has ended; nothing is done then.
        After :class:`~laminar.errors.MetadataUnavailableError`, or when cancelled, it is done once
        or not at all.
        """

    def watch(self, prefix: str = "") -> AbstractAsyncContextManager[AsyncIterator[Update]]:
        """Follow the keys that start with ``prefix``.

        First comes all that is there, then each transaction that changes any of them, in order.
        Whoever was slow or cut off for so long that some are forgotten is told all that is there
        again, which :attr:`Update.complete` says. It waits for a store that does not answer. A
        cancelled read loses nothing. Outside its ``async with`` block the iterator raises
        :class:`~laminar.errors.ClosedError`.
        """

    def lease(self, duration_s: float) -> AbstractAsyncContextManager[LeaseId]:
        """Keep a lease for as long as the block runs: for keys that are to vanish with this node.

        ::

            async with node.metadata.lease(10) as lease:
                await node.metadata.commit({"workers/a": b"here"}, lease=lease)

        They vanish when the block is left, or ``duration_s`` after this node was last heard of. If
        it cannot say that it lives for so long, the block is cancelled, and left with
        :class:`~laminar.errors.LeaseLostError`. A lease is no lock: who stood still learns late
        that it has ended. ``duration_s`` should be longer than it takes to elect a leader.
        """


def check_transaction(
    changes: Mapping[str, bytes | None], when: Mapping[str, int], config: MetadataConfig
) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless the transaction is within all limits."""
    if not changes or max(len(changes), len(when)) > KEYS_MAX:
        raise ConfigError(
            f"a transaction must change 1 to {KEYS_MAX} keys and compare at most as many, got "
            f"{len(changes)} and {len(when)}"
        )
    size = 0
    for key in (*changes, *when):
        size += check_key(key, config)
    for key, value in changes.items():
        if value is not None:
            if not isinstance(value, bytes):
                raise ConfigError(f"the value of {key!r} must be bytes, got {type(value).__name__}")
            if len(value) > config.value_bytes_max:
                raise ConfigError(
                    f"the value of {key!r} has {len(value)} bytes; the limit is "
                    f"{config.value_bytes_max}"
                )
            size += len(value)
    if size > config.transaction_bytes_max:
        raise ConfigError(
            f"the transaction has {size} bytes; the limit is {config.transaction_bytes_max}: "
            "split it"
        )


def check_key(key: str, config: MetadataConfig) -> int:
    """Return the size of ``key``.

    Raises :class:`~laminar.errors.ConfigError` when it is too long, or no text.
    """
    if not isinstance(key, str):
        raise ConfigError(f"a key must be a string, not {type(key).__name__}: {key!r}")
    try:
        size = len(key.encode())
    except UnicodeEncodeError as error:
        raise ConfigError(f"the key {key!r} cannot be encoded as UTF-8: {error.reason}") from error
    if not 1 <= size <= config.key_bytes_max:
        raise ConfigError(
            f"a key must have 1 to {config.key_bytes_max} bytes of UTF-8, got {size}: {key[:32]!r}"
        )
    return size


def check_prefix(prefix: str, config: MetadataConfig) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless keys can start with ``prefix``."""
    if prefix != "":
        check_key(prefix, config)


def check_duration(duration_s: float) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless a lease may last so long."""
    if not 1 <= duration_s <= DURATION_S_MAX:
        raise ConfigError(f"a lease must last 1 to {DURATION_S_MAX} seconds, got {duration_s!r}")
