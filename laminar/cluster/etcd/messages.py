"""Messages of etcd's gRPC gateway: JSON, with bytes in base64 and integers as strings.

Fields with default values are omitted. Responses are untrusted input: one that does not match the
documented schema raises :class:`~laminar.errors.ProtocolError`.
See the etcd documentation, "gRPC gateway", and its ``rpc.proto``.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import msgspec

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


class Header(msgspec.Struct, frozen=True):
    """The store that has responded, and its revision."""

    cluster_id: int = 0
    revision: int = 0


class KeyValue(msgspec.Struct, frozen=True):
    """A key, and its last change."""

    key: bytes = b""
    value: bytes = b""
    mod_revision: int = 0


class Event(msgspec.Struct, frozen=True):
    """A ``PUT`` or a ``DELETE`` that a watch reports."""

    type: str = "PUT"
    kv: KeyValue = KeyValue()


class Response(msgspec.Struct, frozen=True, rename={"lease": "ID", "ttl_s": "TTL"}):
    """The fields that Laminar reads of any response; each call fills only its own."""

    header: Header = Header()
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False
    succeeded: bool = False
    responses: tuple[dict[str, Response], ...] = ()
    """For each request of a transaction: its response, under a name such as ``response_range``."""
    events: tuple[Event, ...] = ()
    created: bool = False
    canceled: bool = False
    fragment: bool = False
    lease: int = 0
    ttl_s: int = 0
    token: str = ""

    def nested(self, name: str) -> list[Response]:
        """The responses of a transaction; empty ones for requests of another kind than ``name``."""
        return [response.get(name, Response()) for response in self.responses]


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


def parse(data: bytes | bytearray) -> Response:
    """Return the response in ``data``; a message of a stream has it under ``result``.

    Raises :class:`~laminar.errors.ProtocolError` when there is none, and
    :class:`~laminar.errors.KvRefusedError` when it is an error response.
    """
    try:
        message = msgspec.json.decode(data, type=Json)
        if "error" in message or {"code", "message"} <= message.keys():  # etcd 3.6 omits "error"
            raise _refusal(message)
        return msgspec.convert(message.get("result", message), Response, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        detail = f"unexpected response from etcd: {bytes(data[:80])!r} ({error})"
        raise ProtocolError("etcd", detail) from error


def page(response: Response, layout: Layout) -> Page:
    """Interpret a range response."""
    changes, unrecognized = _changes((Event(kv=entry) for entry in response.kvs), layout)
    return Page(response.header.cluster_id, response.header.revision, changes, unrecognized)


def parse_watch_response(response: Response, layout: Layout) -> WatchResponse:
    """Interpret a watch response."""
    changes, unrecognized = _changes(response.events, layout)
    return WatchResponse(
        response.header.cluster_id,
        max((event.kv.mod_revision for event in response.events), default=response.header.revision),
        created=response.created,
        ended=response.canceled,
        partial=response.fragment,
        changes=changes,
        unrecognized=unrecognized,
    )


def _changes(events: Iterable[Event], layout: Layout) -> tuple[tuple[Change, ...], int]:
    """Return the changes to node keys, and the number of unrecognized entries."""
    changes, unrecognized = [], 0
    for event in events:
        cell, deleted = layout.cell(event.kv.key), event.type == "DELETE"
        value = None if deleted else _string(event.kv.value)
        if cell is None or (value is None and not deleted):
            unrecognized += 1
        else:
            changes.append(Change(cell, value, event.kv.mod_revision))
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
