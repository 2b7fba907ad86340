"""Synthetic rows of 64 bytes, and the check that all of them arrived."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.errors import ChildError

EXCHANGE, COLLECTIVE, RETAINED = "exchange", "node.shuffle", "retained output"
KEY = "id"
COLUMNS = [KEY, *"abcdefg"]
BATCH_ROWS = 32_768
"""2 MiB."""


def with_keys(keys: Any) -> pa.RecordBatch:
    """Eight int64 columns, each newly allocated in Arrow's pool."""
    column = pa.array(keys, pa.int64())
    return pa.record_batch([pc.add(column, n) for n in range(len(COLUMNS))], names=COLUMNS)


def numbered(number: int, rows: int = BATCH_ROWS) -> pa.RecordBatch:
    """Batch ``number`` of a sequence with consecutive keys."""
    return with_keys(np.arange(number * rows, (number + 1) * rows))


@dataclass(slots=True)
class Tally:
    """A row count, and the sum of the first column."""

    rows: int = 0
    key_sum: int = 0

    def add(self, batches: Iterable[pa.RecordBatch]) -> Tally:
        for batch in batches:
            self.rows += batch.num_rows
            self.key_sum += int(batch.column(0).to_numpy().sum())
        return self


def check_delivery(sent: object, received: object) -> None:
    """Raise ``ChildError`` unless the tallies are equal."""
    if sent != received:
        raise ChildError(f"sent {sent}, but received {received}")
