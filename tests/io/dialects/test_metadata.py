import json

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import InputError, OutputError
from laminar.io.dialects import spark
from tests.io.copying import copy


def entry(out, key):
    return json.loads(pq.read_metadata(next(out.rglob("*.parquet"))).metadata[key])


def for_spark(**types):
    fields = [{"name": n, "type": t, "nullable": True, "metadata": {}} for n, t in types.items()]
    return {spark.SCHEMA: json.dumps({"type": "struct", "fields": fields})}


def test_the_spark_schema_follows_the_columns(add, source, out):
    add(
        {"n": pa.array([1], pa.int32()), "d": [1], "p": [1]},
        for_spark(n="integer", d="interval day", p="long"),
    )
    add({"n": [2**40], "d": [1], "p": [1]}, for_spark(n="long", d="interval day", p="long"))
    copy(source, out, partition_by=("p",))
    expected = for_spark(n="long", d="interval day", id="long")
    assert entry(out, spark.SCHEMA) == json.loads(expected[spark.SCHEMA])
    add({"n": [1], "d": [1], "p": [1]}, for_spark(d="long"))
    with pytest.raises(InputError, match=r"'d' is interval day in .*, but long in .*2\.parquet"):
        copy(source, out)


@pytest.mark.filterwarnings("ignore:pyarrow.feather.write_feather")  # which older pandas calls
@pytest.mark.parametrize("method", ["parquet", "feather"])
def test_a_named_range_index_stays_aligned_with_its_rows(source, out, method):
    frame = pd.DataFrame({"id": range(60)}, pd.RangeIndex(200, 80, -2, name="row"))
    pieces = {"row_group_size" if method == "parquet" else "chunksize": 7}
    for n, part in enumerate((frame[:30], frame[30:])):
        getattr(part, f"to_{method}")(source / f"{n}.{method}", **pieces)
    copy(source, out, sort_by=("id desc",))
    pd.testing.assert_frame_equal(pd.read_parquet(out), frame[::-1])


def test_pandas_dtypes_follow_the_columns(source, out):
    pd.DataFrame({"id": [1]}, dtype="Int8").to_parquet(source / "0.parquet")
    pd.DataFrame({"id": [2**60, None]}, dtype="Int64").to_parquet(source / "1.parquet")
    assert "RangeIndex is dropped" in copy(source, out)
    expected = pd.DataFrame({"id": [1, 2**60, None]}, dtype="Int64")
    pd.testing.assert_frame_equal(pd.read_parquet(out), expected)


def test_different_indexes_are_refused(source, out):
    for name in ("a", "b"):
        pd.DataFrame({"id": [1], "a": "x", "b": "y"}).set_index(name).to_parquet(
            source / f"{name}.parquet"
        )
    with pytest.raises(InputError, match=r"the pandas index is \['a'\] in .*, but \['b'\]"):
        copy(source, out)


def geo(**column):
    columns = {"g": {"encoding": "WKB", **column}}
    return {"geo": json.dumps({"version": "1.1.0", "primary_column": "g", "columns": columns})}


def test_geoparquet_metadata_is_merged_and_checked(add, source, out):
    add({"g": [b""]}, geo(geometry_types=["Point"], bbox=[0, 0, 1, 1]))
    add({"g": [b""]}, geo(geometry_types=["Polygon"], bbox=[5, 5, 6, 6]))
    assert "bbox of the input files is dropped" in copy(source, out)
    assert entry(out, b"geo") == json.loads(geo(geometry_types=[])["geo"])
    add({"g": [b""]}, geo(crs={"id": {"authority": "EPSG", "code": 3857}}))
    with pytest.raises(InputError, match=r"'g' has a different CRS in .*2\.parquet"):
        copy(source, out)
    assert "no geometry column" in copy(source, out / "id", select=("id",))
    assert not pq.read_table(out / "id").schema.metadata


def test_appended_rows_must_not_contradict_the_output(add, source, out):
    add({"g": [b""], "p": [1]}, geo())
    (out / "p=1").mkdir(parents=True)
    earlier = pa.table({"g": [b""], "id": [0]}, metadata=geo(edges="spherical"))
    pq.write_table(earlier, out / "p=1/part-00000-ab.parquet")
    with pytest.raises(OutputError, match=r"cannot append.*a different edge interpolation"):
        copy(source, out, append=True, partition_by=("p",))


def test_other_entries_are_kept_if_all_files_agree(add, source, out):
    for n in "12":
        field = pa.field("x", pa.int64(), metadata={"PARQUET:field_id": n, "unit": "m"})
        add(
            pa.table([[1]], schema=pa.schema([field])),
            {"geo": "EU", "day": n, "iceberg.schema": "{}"},
        )
    notes = copy(source, out)
    assert all(key in notes for key in ("'day'", "'iceberg.schema'", "'PARQUET:field_id'"))
    schema = pq.read_table(out).schema
    assert (schema.metadata, schema.field("x").metadata) == ({b"geo": b"EU"}, {b"unit": b"m"})
