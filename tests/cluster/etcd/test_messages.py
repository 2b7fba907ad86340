"""Parsing of valid and invalid responses of etcd's gateway."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar.cluster.etcd.layout import Layout
from laminar.cluster.etcd.messages import (
    Change,
    Page,
    WatchResponse,
    page,
    parse,
    parse_watch_response,
    text,
)
from laminar.errors import KvRefusedError, ProtocolError

LAYOUT = Layout("/l")
HEADER = {"cluster_id": "7", "revision": "12"}


def entry(path, value=b"", revision=5):
    fields = {"key": text(path), "mod_revision": str(revision)}
    return fields | ({"value": text(value)} if value else {})


def parsed(message):
    return parse(json.dumps(message).encode())


def test_page_is_parsed():
    message = {
        "header": HEADER,
        "more": True,
        "kvs": [
            entry(b"/l/a/k", b"1"),
            entry(b"/l/x"),
            entry(b"/l/b/e"),
            entry(b"/l/b/z", b"\xff"),
        ],
    }
    changes = (Change(("a", "k"), "1", 5), Change(("b", "e"), "", 5))
    assert page(parsed(message), LAYOUT) == Page(7, 12, changes, unrecognized=2)


def test_omitted_fields_have_defaults():
    assert page(parsed({"header": {"cluster_id": "7"}}), LAYOUT) == Page(7, 0, (), 0)
    wanted = WatchResponse(
        0, 0, created=False, ended=False, partial=False, changes=(), unrecognized=0
    )
    assert parse_watch_response(parsed({}), LAYOUT) == wanted


def test_watch_response_has_the_revision_of_its_last_event():
    events = [
        {"kv": entry(b"/l/a/k", b"1", 8)},
        {"type": "DELETE", "kv": entry(b"/l/a/gone", revision=9)},
        {"kv": entry(b"/l/strange", b"1", 10)},
    ]
    response = parse_watch_response(
        parsed({"result": {"header": HEADER, "events": events, "fragment": True}}), LAYOUT
    )
    changes = (Change(("a", "k"), "1", 8), Change(("a", "gone"), None, 9))
    assert (response.changes, response.revision, response.partial, response.unrecognized) == (
        changes,
        10,
        True,
        1,
    )
    assert parse_watch_response(parsed({"result": {"header": HEADER}}), LAYOUT).revision == 12
    ended = parse_watch_response(
        parsed({"result": {"header": HEADER, "canceled": True, "compact_revision": "3"}}), LAYOUT
    )
    assert ended.ended


@pytest.mark.parametrize(
    ("body", "code", "detail"),
    [
        ({"error": "no lease", "message": "no lease", "code": 5}, 5, "etcd refused: no lease"),
        ({"error": {"grpc_code": 14, "message": "gone"}}, 14, "etcd refused: gone"),
        ({"error": "odd", "code": "5"}, 2, "etcd refused: odd"),
    ],
)
def test_etcd_errors_are_raised_with_their_code(body, code, detail):
    with pytest.raises(KvRefusedError, match=detail) as failure:
        parsed(body)
    assert failure.value.code == code


@pytest.mark.parametrize("data", [b"", b"{", b"[]", b"1", b"\xff", b"[" * 100_000])
def test_non_object_response_is_refused(data):
    with pytest.raises(ProtocolError, match="unexpected response from etcd"):
        parse(data)


@pytest.mark.parametrize("value", [None, 1.5, "x", [], {}, ""])
def test_non_integer_revision_is_refused(value):
    with pytest.raises(ProtocolError, match=r"Expected `int`.*header\.revision"):
        parsed({"header": {"revision": value}})


def test_ids_keep_all_of_their_64_bits():
    response = parsed({"header": {"cluster_id": str(2**64 - 1)}, "ID": str(1 - 2**63)})
    assert (response.header.cluster_id, response.lease) == (2**64 - 1, 1 - 2**63)


LEAVES = st.none() | st.booleans() | st.integers() | st.text(max_size=8) | st.just("L2wvYS9r")
NAMES = st.sampled_from(
    ["header", "kvs", "events", "kv", "key", "value", "mod_revision", "type", "result"]
)
TREES = st.recursive(
    LEAVES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=4),
    max_leaves=12,
)


@pytest.mark.slow
@settings(max_examples=50)
@given(st.dictionaries(NAMES, TREES, max_size=6))
def test_any_object_is_read_or_refused(message):
    for read in (page, parse_watch_response):
        try:
            read(parsed(message), LAYOUT)
        except ProtocolError as error:
            assert error.reason == "etcd"  # noqa: PT017
