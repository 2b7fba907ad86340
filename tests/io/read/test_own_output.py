"""Invariant: Laminar reads its own output back with the same types and values."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from tests.io.copying import copy
from tests.io.read.generated import query, read_as_job
from tests.io.test_hive import NASTY
from tests.seeds import seeds

MOMENT = datetime(2026, 3, 29, 1, 30, 0, 123000, UTC)
TEXTS = [["01", "06"], ["7", "-3"], ["2026-01-31"], ["true"], ["NULL", "1.5"], NASTY]
KEYS = [
    *((pa.string(), texts) for texts in TEXTS),
    (pa.large_string(), ["1"]),
    (pa.string_view(), ["1", "2"]),
    (pa.dictionary(pa.int32(), pa.string()), ["01", "02"]),
    (pa.dictionary(pa.int32(), pa.int64()), [1, 2]),
    (pa.bool_(), [True, False]),
    (pa.int8(), [-128, 7]),
    (pa.int64(), [1, 2]),
    (pa.int64(), [-(2**63), 2**63 - 1]),
    (pa.uint64(), [0, 2**64 - 1]),
    (pa.decimal128(5, 2), [Decimal("1.50"), Decimal(-2)]),
    (pa.decimal128(38, 20), [Decimal("1e-20"), Decimal(0)]),
    (pa.decimal128(5, 0), [Decimal(12)]),
    (pa.date32(), [date(1, 1, 1), date(2026, 1, 31)]),
    (pa.time32("ms"), [time(1, 2, 3)]),
    (pa.time64("us"), [time(1, 2, 3, 4)]),
    (pa.duration("ms"), [timedelta(seconds=-90)]),
    (pa.timestamp("ms"), [MOMENT]),
    (pa.timestamp("us", "UTC"), [MOMENT]),
    (pa.timestamp("us", "Europe/Berlin"), [MOMENT, MOMENT - timedelta(hours=1)]),
    (pa.large_binary(), [b"1", b"a"]),
    (pa.binary(2), [b"01"]),
    (pa.int16(), [None]),
    (pa.null(), [None]),
]


def columns(schema):
    return dict(zip(schema.names, schema.types, strict=True))


@pytest.mark.sampled
@seeds(len(KEYS), 10 * len(KEYS))
@pytest.mark.slow
def test_partition_columns_round_trip(tmp_path, seed):
    random = Random(seed)
    chosen = {"k": KEYS[seed % len(KEYS)], "_é =": random.choice(KEYS), "v": random.choice(KEYS)}
    rows = pa.table(
        {"id": range(6)}
        | {
            name: pa.array(random.choices([*values, *values, None], k=6), kind)
            for name, (kind, values) in chosen.items()
        }
    )
    with pa.ipc.new_file(tmp_path / "in.arrow", rows.schema) as writer:
        writer.write(rows)
    options = {"partition_by": ("k", "_é ="), "output_format": random.choice(["parquet", "arrow"])}
    if "dictionary<values=int64" in str(rows["v"].type):  # Parquet keeps only those of text
        options["output_format"] = "arrow"
    copy(tmp_path / "in.arrow", tmp_path / "first", **options)
    schema, found, _ = read_as_job(tmp_path / "first")
    assert (columns(schema), found) == (columns(rows.schema), rows.to_pylist())
    assert not schema.metadata
    assert read_as_job(tmp_path / "first", where="k is not null")[1] == [
        row for row in found if row["k"] is not None
    ]


@pytest.fixture
def rows(tmp_path):
    table = pa.table({"id": [1, 2], "state": ["01", "06"], "paid": [True, False]})
    pq.write_table(table, tmp_path / "in.parquet")
    return table.to_pylist()


@pytest.mark.slow
def test_output_of_a_stream_is_read_by_every_reader(tmp_path, rows):
    out, stream = tmp_path / "out", flow.read(flow.files(tmp_path / "in.parquet"))
    sink = flow.parquet(out, partition_by=["state", "paid"])
    flow.run(stream.write(sink), workers=1, store=tmp_path / "state")
    assert read_as_job(out)[1] == rows
    for make in (flow.files, flow.folder):
        source, _ = make(out).planned()
        *_, batch = next(source.read(dict.fromkeys(source.splits())))
        assert batch.to_pylist() == rows[:1]
    assert query("select * from t order by id", out, workers=1).to_pylist() == rows


def test_recorded_type_is_overridden_by_an_option_or_by_a_mismatching_folder(tmp_path, rows):
    out = tmp_path / "out"
    copy(tmp_path / "in.parquet", out, partition_by=("state", "paid"))
    assert [it["state"] for it in read_as_job(out, folder_types={"state": "int"})[1]] == [1, 6]
    (out / "state=06/paid=false").rename(out / "state=06/paid=unknown")
    assert [it["paid"] for it in read_as_job(out)[1]] == ["true", "unknown"]


def test_folder_and_column_that_differ_in_letter_case_stay_distinct(tmp_path):
    rows = pa.table({"id": [1], "Day": [5], "day": [1]})
    pq.write_table(rows, tmp_path / "in.parquet")
    copy(tmp_path / "in.parquet", tmp_path / "out", partition_by=("day",))
    assert read_as_job(tmp_path / "out")[1] == rows.to_pylist()
