"""An input's folder columns take the types of the output that is appended to."""

from datetime import date

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.hive import file_schema
from laminar.io.naming import part_name
from laminar.io.output_options import OutputOptions

ROWS = pa.table({"id": [1], "at": [date(2026, 1, 1)]})


def write(path, kind=None):
    """A file in a folder of ``p``, whose type is recorded unless it is None."""
    path.parent.mkdir(parents=True, exist_ok=True)
    schema = file_schema(ROWS.schema.append(pa.field("p", kind)), ["p"]) if kind else ROWS.schema
    pq.write_table(ROWS.replace_schema_metadata(schema.metadata), path)


def appended(source, out, existing, partition_by="p", mode="append"):
    for value, kind in existing.items():
        write(out / f"p={value}" / part_name(0, "0123abcd", "parquet"), kind)
    writing = OutputOptions(partition_by=(partition_by,), **{mode: True})
    options = {"by": ("id",), "partitions": 1, "workers": 1}
    spec = JobSpec(inputs=(str(source),), out=out, writing=writing, **options)
    plan = make_plan(spec)
    (batch,) = SplitReader(spec, plan.layout).batches(plan.splits[0])
    return batch["p"].to_pylist()


@pytest.mark.parametrize("mode", ["append", "replace_partitions"])
@pytest.mark.parametrize(
    ("existing", "expected"),
    [
        ({"1": pa.string(), "2": pa.string()}, "01"),
        ({"01": pa.string(), "02": pa.string()}, "01"),
        ({"a": pa.dictionary(pa.int8(), pa.string())}, "01"),
        ({"1": pa.int32(), "2": pa.string()}, "01"),
        ({"01": None, "12": None}, "01"),
        ({"1": pa.int64()}, 1),
        ({"1": None}, 1),
    ],
)
def test_a_folder_column_has_the_type_of_the_output(existing, expected, mode, tmp_path):
    write(tmp_path / "in/p=01/a.parquet")
    assert appended(tmp_path / "in", tmp_path / "out", existing, mode=mode) == [expected]


def test_a_csv_column_stays_text_for_text_folders(tmp_path):
    (source := tmp_path / "in.csv").write_text("id,at,p\n1,2026-01-01,7\n")
    assert appended(source, tmp_path / "out", {"1": pa.string()}) == ["7"]


def test_a_folder_above_the_input_does_not_take_the_name_of_a_derived_column(tmp_path):
    write(source := tmp_path / "p=x/in/a.parquet")
    assert appended(source, tmp_path / "out", {"2025": pa.int32()}, "year(at) as p") == [2026]
