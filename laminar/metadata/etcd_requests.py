"""The metadata store's etcd requests and response parsers; see etcd's ``rpc.proto``.

Invariant: a transaction is applied at most once, however often it is retried or delayed. Each is
conditional on the revision of a *marker* key, and writes that key whether it succeeds or fails. So
once a response has arrived, no earlier attempt can still be applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from laminar.cluster.etcd.messages import Json, KeyValue, Response, text
from laminar.metadata.store import Item, Update

DONE: Final = b"done"
FAILED: Final = b"failed"
"""Marker values."""


class MetadataLayout:
    """The key layout in etcd: next to the nodes' keys, which start with ``prefix/``."""

    def __init__(self, prefix: str) -> None:
        self._root = f"{prefix}-metadata/".encode()
        self._marker = f"{prefix}-metadata.markers/"
        self._lease = f"{prefix}-metadata.leases/"

    def key(self, key: str) -> bytes:
        """The etcd key of ``key``."""
        return self._root + key.encode()

    def name(self, path: bytes) -> str:
        """The inverse of :meth:`key`. Invalid UTF-8 from other writers is replaced."""
        return path.removeprefix(self._root).decode(errors="replace")

    def marker(self, name: str) -> bytes:
        """The etcd key of a marker."""
        return self._marker.encode() + name.encode()

    def lease(self, lease: int) -> bytes:
        """The etcd key that exists for as long as ``lease`` does."""
        return f"{self._lease}{lease}".encode()

    def range(self, prefix: str) -> Json:
        """All keys that start with ``prefix``."""
        start = self.key(prefix)
        return {"key": text(start), "range_end": text(_after(start))}


def transaction(
    layout: MetadataLayout,
    marker: bytes,
    marker_revision: int,
    marker_lease: int,
    changes: Mapping[str, bytes | None],
    when: Mapping[str, int],
    lease: int,
) -> Json:
    """Build a transaction that runs only if ``marker`` is still at ``marker_revision``."""
    conditions = [_has_revision(layout.key(key), revision) for key, revision in when.items()]
    if lease:
        there = {"key": text(layout.lease(lease)), "target": "CREATE", "result": "GREATER"}
        conditions.append({**there, "create_revision": "0"})
    done = [_change(layout.key(key), value, lease) for key, value in changes.items()]
    failed = [{"request_range": {"key": text(layout.key(key))}} for key in when]
    inner = {
        "compare": conditions,
        "success": [*done, _change(marker, DONE, marker_lease)],
        "failure": [*failed, _change(marker, FAILED, marker_lease)],
    }
    return {
        "compare": [_has_revision(marker, marker_revision)],
        "success": [{"request_txn": inner}],
        "failure": [{"request_range": {"key": text(marker)}}],
    }


def conflict(inner: Response, when: Mapping[str, int]) -> tuple[str, int] | None:
    """The first key whose revision differs from ``when``, and its actual revision."""
    for (key, wanted), response in zip(when.items(), inner.nested("response_range"), strict=False):
        found = response.kvs[0].mod_revision if response.kvs else 0
        if found != wanted:
            return key, found
    return None


def items(layout: MetadataLayout, entries: Iterable[KeyValue]) -> dict[str, Item]:
    """Keys that a range request returned."""
    return {layout.name(entry.key): Item(entry.value, entry.mod_revision) for entry in entries}


def updates(layout: MetadataLayout, response: Response) -> list[Update]:
    """The transactions in a watch response."""
    found: dict[int, dict[str, Item | None]] = {}
    for event in response.events:
        name, revision = layout.name(event.kv.key), event.kv.mod_revision
        gone = event.type == "DELETE"
        found.setdefault(revision, {})[name] = None if gone else Item(event.kv.value, revision)
    return [Update(revision, changed) for revision, changed in found.items()]


def _has_revision(path: bytes, revision: int) -> Json:
    return {"key": text(path), "target": "MOD", "result": "EQUAL", "mod_revision": str(revision)}


def _change(path: bytes, value: bytes | None, lease: int) -> Json:
    if value is None:
        return {"request_delete_range": {"key": text(path)}}
    return {"request_put": {"key": text(path), "value": text(value), "lease": str(lease)}}


def _after(prefix: bytes) -> bytes:
    """The first key after all that start with ``prefix``, which is UTF-8: no byte is 255."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
