import gc
import random
import uuid
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import InputError, OutputError
from laminar.io.hive import folders, keys_of
from laminar.io.write.iceberg_transforms import evaluate, parse
from tests.iceberg_catalog import catalog
from tests.io.copying import copy

__all__ = ["catalog"]

TABLE = "iceberg:lake.shop.t"


def test_files_get_the_field_ids_of_the_target(catalog, tmp_path):
    rows = pa.Table.from_pylist([{"id": 1, "price": 2, "cost": 3, "l": [{"a": 4, "b c": 5}]}])
    pq.write_table(
        rows.cast(catalog.create_table("shop.origin", rows.schema).schema().as_arrow()),
        tmp_path / "in.parquet",
    )
    swapped = pa.list_(pa.struct({"b c": pa.int64(), "a": pa.int64()}))
    table = catalog.create_table(
        "shop.t", pa.schema([("l", swapped), *rows.select([2, 0, 1]).schema])
    )
    copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE)
    assert table.refresh().scan("cost = 3").to_arrow().to_pylist() == rows.to_pylist()
    assert not list(table.scan("cost = 2").plan_files())


def test_catalog_connections_are_closed(catalog, tmp_path):
    from sqlalchemy import Pool, event

    rows = pa.table({"id": [1]})
    pq.write_table(rows, tmp_path / "in.parquet")
    catalog.create_table("shop.t", rows.schema)
    opened, closed = [], []
    listeners = {
        "connect": lambda connection, _: opened.append(connection),
        "close": lambda connection, _: closed.append(connection),
    }
    for name, listener in listeners.items():
        event.listen(Pool, name, listener)
    try:
        copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE)
        copy(TABLE, tmp_path / "copy")
        gc.collect()
    finally:
        for name, listener in listeners.items():
            event.remove(Pool, name, listener)
    assert opened
    assert set(opened) <= set(closed)


def test_partitions_follow_the_spec(catalog, tmp_path):
    rows = pa.table({"id": range(40), "s": [{"c": c} for c in ["", "a/b%", "~", None] * 10]})
    pq.write_table(rows, tmp_path / "in.parquet")
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("id", "bucket[2]", "b").add_field("s.c", "identity", "c").commit()
    with pytest.raises(OutputError, match="partitioned by its own spec"):
        copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE, partition_by=("id",))
    with pytest.raises(OutputError, match="is partitioned by 's': add it to `select`"):
        copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE, select=("id",))
    copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE)
    assert table.refresh().scan().to_arrow().sort_by("id").to_pylist() == rows.to_pylist()
    bucket = table.spec().fields[0].transform.transform(table.schema().find_type("id"))
    for task in table.scan().plan_files():
        for row in pq.ParquetFile(task.file.file_path.removeprefix("file://")).read().to_pylist():
            assert tuple(task.file.partition) == (bucket(row["id"]), row["s"]["c"])


def test_transforms_equal_those_of_pyiceberg():
    from pyiceberg import types
    from pyiceberg.io.pyarrow import schema_to_pyarrow
    from pyiceberg.transforms import parse_transform

    rng = random.Random(1)

    def numbers(limit):
        return [-1, 0, 1, *(rng.randrange(-limit, limit) for _ in range(50))]

    texts = ["", "~", "~~", "_", "__HIVE_DEFAULT_PARTITION__", "é😀/=%2F", "\n", "a\n"]
    for kind, values in [
        (types.IntegerType(), numbers(2**31)),
        (types.LongType(), numbers(2**63)),
        (types.DecimalType(20, 9), [Decimal(n).scaleb(-9) for n in numbers(10**19)]),
        (types.DateType(), numbers(700_000)),
        (types.TimeType(), [0, 86_399_999_999]),
        (types.TimestampType(), numbers(6 * 10**16)),
        (types.TimestamptzType(), numbers(6 * 10**16)),
        (types.StringType(), texts),
        (types.BinaryType(), [b"", b"\xff\0abc"]),
        (types.FixedType(2), [b"\xff\0"]),
        (types.UUIDType(), [uuid.UUID(int=7).bytes]),
        (types.BooleanType(), [True, False]),
        (types.DoubleType(), [0.1, 5e-324, float("-inf")]),
    ]:
        array = pa.array([None, *values, None], schema_to_pyarrow(kind))[1:]
        for name in ("identity", "bucket[7]", "truncate[3]", "year", "month", "day", "hour"):
            transform = parse_transform(name)
            if transform.can_transform(kind):
                result = schema_to_pyarrow(transform.result_type(kind))
                batch = pa.record_batch({"p": evaluate(f"iceberg:{name}", array)})
                found = [
                    parse(keys_of(folder)[0][1], result)
                    for folder, start, stop in folders(batch, ["p"])
                    for _ in range(start, stop)
                ]
                assert found == [*map(transform.transform(kind), values), None], (kind, name)


@pytest.mark.parametrize(
    ("transform", "kind", "value"),
    [
        ("truncate[10]", pa.int32(), -(2**31)),
        ("truncate[10]", pa.int64(), -(2**63)),
        ("truncate[10]", pa.decimal128(7, 3), Decimal("-9999.999")),
        ("hour", pa.timestamp("us"), 2**63 - 1),
    ],
)
def test_a_partition_value_that_overflows_is_refused(catalog, tmp_path, transform, kind, value):
    rows = pa.table({"id": [1], "x": pa.array([value], kind)})
    pq.write_table(rows, tmp_path / "in.parquet")
    table = catalog.create_table("shop.t", rows.schema)
    table.update_spec().add_field("x", transform, "p").commit()
    with pytest.raises(InputError, match=r"cannot compute the Iceberg partition .* of column 'x'"):
        copy(tmp_path / "in.parquet", tmp_path / "out", table=TABLE)
    assert table.refresh().current_snapshot() is None
