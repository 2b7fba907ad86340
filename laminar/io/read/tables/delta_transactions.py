"""Reads the transaction identifiers of a Delta table in one pass over its log.

``deltalake`` replays the log for each identifier, which takes tens of requests in a bucket.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import pyarrow.parquet as pq

from laminar.io.location import below
from laminar.io.naming import DELTA_LOG
from laminar.io.read.access.input_file import InputFile
from laminar.storage.cloud.request_threads import side_by_side


def transaction_versions(table: str, version: int, writers: Collection[str]) -> dict[str, int]:
    """The last transaction of each of ``writers``, in this version of the table or a later one.

    Ask ``deltalake`` about a writer that is left out: only single-file checkpoints are read.
    """
    found: dict[str, int] = {}
    with suppress(FileNotFoundError, ValueError):  # another layout, or a partly written hint
        for transaction in filter(None, _newest_first(below(table, DELTA_LOG), version)):
            if transaction["appId"] in writers:
                found.setdefault(transaction["appId"], transaction["version"])
            if len(found) == len(writers):
                break
    return found


def _newest_first(log: str, version: int) -> Iterator[dict[str, Any] | None]:
    checkpoint = -1
    with suppress(FileNotFoundError):
        checkpoint = json.loads(_content(log, "_last_checkpoint"))["version"]
    names = [f"{number:020}.json" for number in range(version, checkpoint, -1)]
    for commit in side_by_side(partial(_content, log), names):
        yield from (json.loads(line).get("txn") for line in commit.splitlines() if b'"txn"' in line)
    if checkpoint >= 0:
        name = below(log, f"{checkpoint:020}.checkpoint.parquet")
        with InputFile(name, needs_tail=True).open() as file:
            rows = pq.ParquetFile(file, pre_buffer=True).read(["txn"]).drop_null()
        yield from (row.get("txn") for row in rows.to_pylist())


def _content(log: str, name: str) -> bytes:
    file = InputFile(below(log, name), needs_tail=True)
    return file.last(file.size)
