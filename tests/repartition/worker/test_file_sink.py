"""From Parquet to Parquet through the reader and the sink of one worker, in process."""

from contextlib import closing
from decimal import Decimal

import anyio
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.memory_budget import divide
from laminar.io.output_options import OutputOptions
from laminar.io.read.parquet.batch_sizes import BatchSizes
from laminar.io.read.parquet.parquet_input import ParquetInput
from laminar.io.write.part_files import FolderFiles
from laminar.repartition.protocol import Assignment
from laminar.repartition.worker.file_sink import FileSink

LARGEST = Decimal(10**18 - 1).scaleb(-2)
VALUES = {
    "price": ([LARGEST, -LARGEST, None, Decimal("-0.01"), 0], pa.decimal128(18, 2)),
    "tax": ([-1, 2, None, -9_999_999_999, 5], pa.decimal128(10, 0)),
    "wide": ([10**19 - 1, None, 3, 4, 5], pa.decimal128(19, 0)),
    "tag": (["z", None, "é", "", "a"], pa.string_view()),
    "blob": ([b"x" * 20, None, b"", b"\xff", b"a"], pa.binary_view()),
    "time": ([1, 2, None, 4, 5], pa.timestamp("ms", "Asia/Tokyo")),
    "list": ([[1], [], None, [None], [2, 3]], pa.large_list(pa.decimal128(12, 0))),
}
ROWS = pa.table(
    {"id": np.arange(5000)}
    | {name: pa.array(values * 1000, kind) for name, (values, kind) in VALUES.items()}
)


async def copy(folder, limit=1 << 30, partitions=1, **options):
    """Split each batch evenly; returns the layout and the files by partition."""
    (out := folder / "out").mkdir(exist_ok=True)
    spec = JobSpec(
        inputs=(str(folder / "in.parquet"),),
        by=("id",),
        out=out,
        workers=1,
        partitions=partitions,
        **options,
    )
    plan = make_plan(spec)
    job = Assignment(spec, plan.layout, out, "00ff00ff", ("",), (1,), 0, {})
    sink = FileSink(0, job, divide(limit, 1), FolderFiles(out), {})
    async with anyio.create_task_group() as tasks:
        sink.start(tasks)
        with closing(SplitReader(spec, plan.layout)) as reader:
            for batch in (it for split in plan.splits for it in reader.batches(split)):
                step = len(batch) // partitions
                sink.hold(batch, [(n, n * step, (n + 1) * step) for n in range(partitions)])
                await sink.drain()
        files = await sink.finish()
        tasks.cancel_scope.cancel()
    return plan.layout, sorted(out / file.name for file in files)


@pytest.mark.slow
@pytest.mark.parametrize("as_integer", [False, True])
@pytest.mark.parametrize("store_schema", [False, True])
@pytest.mark.parametrize("sort_by", [(), ("id", "tax")])
async def test_directly_decoded_columns_keep_types_and_values(
    as_integer, store_schema, sort_by, tmp_path
):
    source = tmp_path / "in.parquet"
    pq.write_table(
        ROWS,
        source,
        999,
        store_decimal_as_integer=as_integer,
        store_schema=store_schema,
        use_deprecated_int96_timestamps=as_integer and store_schema,
    )
    with pa.OSFile(str(source)) as raw:
        file = ParquetInput("in", raw)
        file.decode_directly(["price", "wide"])
        sizes = BatchSizes(5, 1, [], 5)
        decoded = next(file.batches(0, sizes, ["price", "wide", "blob"], ROWS.schema))
    assert decoded.schema.types == [pa.decimal64(18, 2), pa.decimal128(19, 0), pa.binary()]

    layout, (written,) = await copy(tmp_path, writing=OutputOptions(sort_by=sort_by))
    assert layout.decimal_columns == (("price",) if sort_by else ("price", "tax"))
    assert pq.read_table(written).drop("time").equals(pq.read_table(source).drop("time"))
    assert pq.read_table(written)["time"].to_pylist() == ROWS["time"].to_pylist()
    price = pq.read_metadata(written).row_group(0).column(1)
    assert (price.statistics.min, price.statistics.max) == (-LARGEST, LARGEST)
    assert price.has_dictionary_page


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit_mib", "partitions", "first_group"),
    [
        (1024, 1, 1_100_000),  # 8 MiB, long before the budget is reached
        (16, 1, 600_000),  # a quarter of the limit
        (16, 10, 80_000),  # small row groups borrow half as much again
    ],
)
async def test_row_group_size_follows_the_memory_limit_and_partition_count(
    limit_mib, partitions, first_group, tmp_path
):
    pq.write_table(pa.table({"id": np.arange(1_200_000)}), tmp_path / "in.parquet", 100_000)
    _, files = await copy(tmp_path, limit_mib << 20, partitions)
    assert {pq.read_metadata(file).row_group(0).num_rows for file in files} == {first_group}
    assert np.array_equal(np.sort(pq.read_table(files)["id"]), np.arange(1_200_000))
