"""Invariant: stored output needs no conditional write. Checkpoints still do."""

import errno
import os

import pyarrow as pa
import pytest

import laminar
from tests.storage.s3_server import S3Server

ROWS = pa.table({"id": range(100)})


@pytest.fixture
def server():
    with S3Server() as server:
        server.has_conditions = False
        yield server


@pytest.fixture
def bucket(server):
    address = server.url.removeprefix("http://")
    return f"s3://key:secret@lake/x?scheme=http&region=us-east-1&endpoint_override={address}"


@pytest.fixture
def folder(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "no hard links")

    monkeypatch.setattr(os, "link", refuse)
    return tmp_path


@pytest.mark.parametrize(("kind", "refusal"), [("bucket", "501"), ("folder", "no hard links")])
def test_a_store_without_conditional_writes_takes_only_stored_output(kind, refusal, request):
    store = request.getfixturevalue(kind)
    output = laminar.write_shuffle("orders", ROWS, by="id", partitions=2, store=store)
    assert laminar.read_shuffle(output, store=store).read_all().sort_by("id") == ROWS
    with pytest.raises(laminar.StoreError, match=refusal):
        laminar.open_store(store).create("checkpoint", b"")


def test_a_write_whose_response_was_lost_is_repeated(server, bucket):
    server.faults = ["unanswered"]
    output = laminar.write_shuffle("orders", ROWS, by="id", partitions=2, store=bucket)
    assert laminar.read_shuffle(output, store=bucket).read_all().sort_by("id") == ROWS
    assert len(server.objects) == 1
