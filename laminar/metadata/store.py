"""``MetadataStore``: the interface of the cluster-wide key-value store.

It is linearizable: every read or commit observes all earlier commits. Each transaction that changes
a key gets a *revision* higher than all earlier ones, and each key carries the revision of its last
write.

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
"""The revision of a key that does not exist."""

KEYS_MAX: Final = 100
"""Maximum keys that one transaction changes, and that it compares; etcd allows only a few more."""

DURATION_S_MAX: Final = 86_400

NO_CONDITION: Final[Mapping[str, int]] = MappingProxyType({})


class Item(msgspec.Struct, frozen=True, gc=False):
    """A key's value, and the revision that wrote it."""

    value: bytes
    revision: int


class Update(msgspec.Struct, frozen=True):
    """One watch event: a transaction, or the complete state."""

    revision: int
    items: dict[str, Item | None]
    """The new values; ``None`` for deleted keys."""
    complete: bool = False
    """Whether ``items`` is the complete state, which replaces all earlier updates."""


class MetadataStore(Protocol):
    """One node's handle on the store.

    Every call may raise :class:`~laminar.errors.MetadataUnavailableError` when the store does not
    respond within ``MetadataConfig.request_timeout_s``, and :class:`~laminar.errors.ConfigError`
    when a limit of :class:`~laminar.config.MetadataConfig` is exceeded.
    """

    async def get(self, key: str) -> Item | None:
        """Return the item at ``key``, or ``None``."""

    async def scan(self, prefix: str = "") -> dict[str, Item]:
        """Return a consistent, sorted snapshot of the keys that start with ``prefix``."""

    async def commit(
        self,
        changes: Mapping[str, bytes | None],
        when: Mapping[str, int] = NO_CONDITION,
        lease: LeaseId = NO_LEASE,
    ) -> int:
        """Atomically set the keys in ``changes``; ``None`` deletes a key.

        It commits only if each key in ``when`` has the given revision: ``{"k": item.revision}`` is
        a compare-and-set, and ``{"k": ABSENT}`` creates a key. With ``lease``, the keys are deleted
        when it ends.

        Returns the store's new revision. Raises :class:`~laminar.errors.ConflictError` when a key
        has another revision, and :class:`~laminar.errors.LeaseLostError` when the lease has ended;
        nothing is written then. After :class:`~laminar.errors.MetadataUnavailableError`, or when
        cancelled, the transaction is applied at most once.
        """

    def watch(self, prefix: str = "") -> AbstractAsyncContextManager[AsyncIterator[Update]]:
        """Watch the keys that start with ``prefix``.

        Yields the complete state, then each transaction that changes it, in order. A watcher that
        lags beyond the retained history gets the complete state again, marked
        :attr:`Update.complete`. During an outage the watch waits. A cancelled read loses nothing.
        Outside its ``async with`` block the iterator raises :class:`~laminar.errors.ClosedError`.
        """

    def lease(self, duration_s: float) -> AbstractAsyncContextManager[LeaseId]:
        """Hold a lease while the block runs, for ephemeral keys.

        ::

            async with node.metadata.lease(10) as lease:
                await node.metadata.commit({"workers/a": b"here"}, lease=lease)

        The keys are deleted when the block exits, or ``duration_s`` after the last renewal. If the
        lease cannot be renewed in time, the block is cancelled and raises
        :class:`~laminar.errors.LeaseLostError`. A lease is not a lock: a paused process notices the
        expiry late. ``duration_s`` should exceed the duration of a leader election.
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

    Raises :class:`~laminar.errors.ConfigError` unless it is a string of a valid length.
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
    """Raise :class:`~laminar.errors.ConfigError` for an out-of-range lease duration."""
    if not 1 <= duration_s <= DURATION_S_MAX:
        raise ConfigError(f"a lease must last 1 to {DURATION_S_MAX} seconds, got {duration_s!r}")
