"""Messages of etcd's gRPC gateway: JSON, with bytes in base64 and integers as strings.

Fields with default values are omitted. Responses are untrusted input: one that does not match the
documented schema raises :class:`~laminar.errors.ProtocolError`.
See the etcd documentation, "gRPC gateway", and its ``rpc.proto``.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from laminar.cluster.etcd.layout import Cell, Layout
from laminar.errors import KvRefusedError, ProtocolError

Json: TypeAlias = dict[str, Any]
"""A JSON object."""

LEASE_NOT_FOUND: Final = 5
"""The gRPC status of a write with an expired lease."""

OUT_OF_RANGE: Final = 11
"""The gRPC status of a read at a compacted revision."""

TRANSIENT: Final = frozenset({1, 4, 8, 10, 14})
"""Retryable gRPC statuses: cancelled, deadline exceeded, resource exhausted, ..."""


@dataclass(frozen=True, slots=True)
class Change:
    """A key's value as of ``revision``; ``value`` is ``None`` after a deletion."""

    cell: Cell
    value: str | None
    revision: int


@dataclass(frozen=True, slots=True)
class Page:
    """One page of keys, read at ``revision`` of the store ``store``."""

    store: int
    revision: int
    changes: tuple[Change, ...]
    unrecognized: int
    """Keys that no node wrote through Laminar."""


@dataclass(frozen=True, slots=True)
class WatchResponse:
    """A watch response."""

    store: int
    revision: int
    """The store's revision if ``created``, else the revision up to which events are delivered.

    The header's revision may be ahead of the delivered events, except in a progress notification.
    """
    created: bool
    ended: bool
    """etcd cancelled the watch: its revisions are compacted, or the store is gone."""
    partial: bool
    """Another message with changes of the same revisions follows."""
    changes: tuple[Change, ...]
    unrecognized: int


def text(data: bytes) -> str:
    """Encode bytes for a request, in base64."""
    return b64encode(data).decode()


def parse(data: bytes | bytearray) -> Json:
    """Return the JSON object in ``data``.

    Raises :class:`~laminar.errors.ProtocolError` when there is none, and
    :class:`~laminar.errors.KvRefusedError` when it is an error response.
    """
    try:
        message = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise _unexpected(f"expected JSON, got {bytes(data[:80])!r}") from error
    if not isinstance(message, dict):
        raise _unexpected(f"expected a JSON object, got {bytes(data[:80])!r}")
    if "error" in message or {"code", "message"} <= message.keys():  # etcd 3.6 omits "error"
        raise _refusal(message)
    return message


def integer(message: Json, name: str) -> int:
    """The 64-bit integer ``name``, 0 when it is left out."""
    value = message.get(name, "0")
    if isinstance(value, str | int):
        with suppress(ValueError):
            return int(value)
    raise _unexpected(f"{name} must be an integer, got {value!r}")


def data_of(entry: Json, name: str) -> bytes:
    """The bytes ``name``, empty when they are left out."""
    value = entry.get(name, "")
    try:
        return b64decode(value, validate=True)
    except (ValueError, TypeError) as error:
        raise _unexpected(f"{name} must be base64, got {value!r}") from error


def object_of(message: Json, name: str) -> Json:
    """The object ``name``, empty when it is left out."""
    value = message.get(name, {})
    if not isinstance(value, dict):
        raise _unexpected(f"{name} must be an object, got {value!r}")
    return value


def objects_of(message: Json, name: str) -> list[Json]:
    """The list of objects ``name``, empty when it is left out."""
    value = message.get(name, [])
    if not isinstance(value, list) or not all(isinstance(entry, dict) for entry in value):
        raise _unexpected(f"{name} must be a list of objects, got {value!r}")
    return value


def header(message: Json) -> tuple[int, int]:
    """The cluster id and the revision from a response header."""
    fields = object_of(message, "header")
    return integer(fields, "cluster_id"), integer(fields, "revision")


def result(message: Json) -> Json:
    """The payload of a stream message."""
    return object_of(message, "result")


def page(message: Json, layout: Layout) -> Page:
    """Parse a range response."""
    store, revision = header(message)
    entries = objects_of(message, "kvs")
    changes, unrecognized = _changes(((False, entry) for entry in entries), layout)
    return Page(store, revision, changes, unrecognized)


def parse_watch_response(message: Json, layout: Layout) -> WatchResponse:
    """Parse a watch response."""
    inner = result(message)
    store, revision = header(inner)
    events = objects_of(inner, "events")
    fields = [(event.get("type") == "DELETE", object_of(event, "kv")) for event in events]
    changes, unrecognized = _changes(fields, layout)
    revision = max((integer(entry, "mod_revision") for _, entry in fields), default=revision)
    return WatchResponse(
        store,
        revision,
        created=bool(inner.get("created")),
        ended=bool(inner.get("canceled")),
        partial=bool(inner.get("fragment")),
        changes=changes,
        unrecognized=unrecognized,
    )


def _changes(
    entries: Iterable[tuple[bool, Json]], layout: Layout
) -> tuple[tuple[Change, ...], int]:
    """Return the changes to node keys, and the number of unrecognized entries."""
    changes, unrecognized = [], 0
    for deleted, entry in entries:
        cell = layout.cell(data_of(entry, "key"))
        value = None if deleted else _string(data_of(entry, "value"))
        if cell is None or (value is None and not deleted):
            unrecognized += 1
        else:
            changes.append(Change(cell, value, integer(entry, "mod_revision")))
    return tuple(changes), unrecognized


def _refusal(message: Json) -> KvRefusedError:
    """Convert the error response of a call or a stream to an exception."""
    inner = message.get("error")
    fields = inner if isinstance(inner, dict) else message
    code = fields.get("grpc_code", fields.get("code", 2))
    detail = fields.get("message", inner)
    return KvRefusedError(code if isinstance(code, int) else 2, f"etcd refused: {detail}")


def _string(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def _unexpected(what: str) -> ProtocolError:
    return ProtocolError("etcd", f"unexpected response from etcd: {what}")
