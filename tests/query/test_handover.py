"""Invariant: a fetched input that fits in memory reaches DataFusion unchanged, without a copy."""

from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow as pa
import pytest

from laminar.query.engine import Engine
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.script import Session
from laminar.query.tasks import builder
from laminar.query.worker import feeds, handover
from tests.query.keyed_tables import write
from tests.query.workers import assert_same, duckdb_alone, run

COUNT = 300
ROWS = pa.table(
    {
        "k": range(COUNT),
        "text": [None if n % 7 == 0 else "é" * (n % 20) for n in range(COUNT)],
        "flag": [None if n % 5 == 0 else n % 3 == 0 for n in range(COUNT)],
        "price": [Decimal(n) / 4 for n in range(COUNT)],
        "moment": [datetime.fromtimestamp(n, UTC).replace(tzinfo=None) for n in range(COUNT)],
    }
)
WINDOW = "select *, lag(upper(text)) over (partition by k % 9 order by k) previous from t"


@pytest.fixture
def scanned(tmp_path):
    """Hands batches to an engine, and returns what its scan emits."""
    engine = Engine(tmp_path, Memory(1 << 30), 1, 1024, Session())

    def scan(batches, batch_rows=1024):
        with ExitStack() as cleanup:
            handover.hold(tmp_path / "tickets", batches, cleanup)
            plan = handover.scan(engine, batches[0].schema, ["tickets"], cleanup)
            return list(engine.execute(engine.load(ops.encode(plan)), 0, batch_rows))

    return scan


def data_addresses(batch):
    return [column.buffers()[-1].address for column in batch.columns]


def test_the_engine_gets_the_same_buffers(scanned):
    [batch] = ROWS.rename_columns(["same"] * ROWS.num_columns).to_batches()
    [found] = scanned([batch])
    assert found.equals(batch)
    assert data_addresses(found) == data_addresses(batch)


@pytest.mark.parametrize("batch_rows", [7, 1024])
def test_slices_have_their_own_rows(batch_rows, scanned):
    found = scanned(ROWS.to_batches(101), batch_rows)
    assert max(map(len, found)) == min(batch_rows, 101)
    assert pa.Table.from_batches(found).equals(ROWS)


def test_many_columns_are_not_handed_over():
    fields = [(f"c{number}", pa.int64()) for number in range(handover.COLUMNS_MAX + 1)]
    assert handover.can_hand_over(pa.schema(fields[1:]))
    assert not handover.can_hand_over(pa.schema(fields))


@pytest.fixture
def written(monkeypatch):
    """The number of rows in each batch that a fetch has written to a file."""
    lengths = []

    def write_arrow(path, schema, batches):
        batches = list(batches)
        lengths.extend(map(len, batches))
        original(path, schema, batches)

    original = feeds.write_arrow
    monkeypatch.setattr(feeds, "write_arrow", write_arrow)
    return lengths


@pytest.mark.parametrize(
    ("batch_bytes_min", "held_bytes", "written_rows"),
    [(0, 1 << 20, 0), (0, 100, COUNT), (builder.HELD_BATCH_BYTES_MIN, 1 << 20, COUNT)],
    ids=["fits", "too large", "too small"],
)
def test_only_an_input_that_is_not_held_is_written(
    batch_bytes_min, held_bytes, written_rows, written, tmp_path, monkeypatch
):
    monkeypatch.setattr(builder, "HELD_BATCH_BYTES_MIN", batch_bytes_min)
    monkeypatch.setattr(Memory, "held_bytes", held_bytes)
    inputs = {"t": write(ROWS, tmp_path / "t")}
    assert_same(run(WINDOW, inputs).table, duckdb_alone(WINDOW, inputs), ordered=False)
    assert sum(written) == written_rows
    assert not handover._batches
