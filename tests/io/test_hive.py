import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from laminar.errors import InputError, JobError
from laminar.io.hive import check_folders, column, columns_of, folders, keys_of
from tests.io.copying import copy


@pytest.mark.parametrize(
    ("name", "keys"),
    [
        ("x/p.parquet", ()),
        ("x/day=1/c=us/p.parquet", (("day", "1"), ("c", "us"))),
        ("day=1/p.parquet", (("day", "1"),)),
        ("x/day=1.parquet", ()),
        ("x/=1/p.parquet", ()),
        ("x/a=/b=c=d/p.parquet", (("a", ""), ("b", "c=d"))),
        ("x/a=%2F%20é/p.parquet", (("a", "/ é"),)),
        ("x/a=__HIVE_DEFAULT_PARTITION__/p.parquet", (("a", None),)),
        ("s3://bucket/day=1/p.parquet?region=x/day=2/y", (("day", "1"),)),
    ],
)
def test_keys_are_parsed_from_folder_names(name, keys):
    assert keys_of(name) == keys


def types_of(*values):
    return columns_of([(f"{i}", (("a", value),)) for i, value in enumerate(values)]).types


def test_types_are_inferred_from_all_values():
    assert types_of("1", "02", "-3", None) == [pa.int32()]
    assert types_of("1", "3000000000") == [pa.int64()]
    assert types_of("2026-01-31", None) == [pa.date32()]
    for values in (
        ("1", "x"),
        ("1", ""),
        ("1.5",),
        (None,),
        ("9" * 19,),
        ("²",),
        ("2026-02-31",),
        ("2026-01-31", "1"),
    ):
        assert types_of(*values) == [pa.string()]


def test_a_value_becomes_a_constant_column():
    assert column("07", pa.int32(), 2).to_pylist() == [7, 7]
    assert column("x", pa.string(), 1).to_pylist() == ["x"]
    assert column(None, pa.int32(), 2).equals(pa.nulls(2, pa.int32()))


def test_files_with_different_partition_keys_are_refused():
    files = [("a/d=1/x", (("d", "1"),)), ("a/x", ())]
    with pytest.raises(InputError, match="d=… in the first, none in the second"):
        columns_of(files)


def test_partition_columns_equal_pyarrow(tmp_path):
    for day, country in ((1, "us"), (2, "f r")):
        path = tmp_path / f"day={day}" / f"c={country.replace(' ', '%20')}" / "p.parquet"
        path.parent.mkdir(parents=True)
        pq.write_table(pa.table({"k": [day]}), path)
    theirs = ds.dataset(tmp_path, partitioning="hive")
    names = [str(path) for path in sorted(tmp_path.rglob("*.parquet"))]
    ours = columns_of([(name, keys_of(name)) for name in names])
    assert [pa.field("k", pa.int64()), *ours] == list(theirs.schema)
    values = [[value for _, value in keys_of(name)] for name in names]
    assert values == [[str(r["day"]), r["c"]] for r in theirs.to_table().to_pylist()]


NASTY = [
    "us",
    "",
    None,
    "é ü",
    "/",
    "a=b",
    "50%",
    "..",
    ".x",
    "_x",
    "x:y?*#",
    "__HIVE_DEFAULT_PARTITION__",
]


def test_folder_names_round_trip():
    rows = pa.record_batch(
        {"c": pa.array([text for text in NASTY for _ in range(2)]), "_n": [7] * 2 * len(NASTY)}
    )
    found = list(folders(rows, ["c", "_n"]))
    assert [(start, stop) for _, start, stop in found] == [(i, i + 2) for i in range(0, 24, 2)]
    assert [keys_of(f"{folder}p") for folder, *_ in found] == [
        (("c", text), ("_n", "7")) for text in NASTY
    ]
    assert found[0][0] == "c=us/%5Fn=7/"


def test_folder_names_are_formatted_by_type():
    columns = {
        "day": pa.array([19_000, 19_000, None], pa.date32()),
        "flag": [True, True, False],
        "s": pa.array(["x", "x", "x"]).dictionary_encode(),
        "price": pa.array(["1.50", "1.50", "2.00"]).cast(pa.decimal128(5, 2)),
    }
    assert list(folders(pa.record_batch(columns), list(columns))) == [
        ("day=2022-01-08/flag=true/s=x/price=1.50/", 0, 2),
        ("day=__HIVE_DEFAULT_PARTITION__/flag=false/s=x/price=2.00/", 2, 3),
    ]
    assert list(folders(pa.record_batch(columns), [])) == [("", 0, 3)]


def test_invalid_partition_columns_are_refused():
    schema = pa.schema(
        {"x": pa.float64(), "b": pa.binary(), "xs": pa.list_(pa.int8()), "i": pa.int8()}
    )
    for name in ("x", "b", "xs"):
        with pytest.raises(
            InputError, match=f"column '{name}' is .*this type cannot be used for partition folders"
        ):
            check_folders(schema, [name])
    check_folders(schema, ["i"])
    with pytest.raises(InputError, match="at least one must stay"):
        check_folders(pa.schema({"i": pa.int8()}), ["i"])


@pytest.mark.parametrize("folder", ["t", "year(t) as y", "date(t) as d"])
@pytest.mark.parametrize(
    ("kind", "extreme"),
    [
        (pa.date32(), 2**31 - 1),
        (pa.timestamp("us"), -(2**63)),
        (pa.timestamp("us", "Asia/Tokyo"), 2**63 - 1),
    ],
)
def test_an_infinite_date_is_refused_as_a_partition_value(tmp_path, folder, kind, extreme):
    rows = pa.table({"id": [1, 2, 3], "t": pa.array([0, None, extreme], kind)})
    pq.write_table(rows, tmp_path / "in.parquet")
    with pytest.raises(JobError, match="column 't' has an infinite value or a year outside"):
        copy(tmp_path / "in.parquet", tmp_path / "out", partition_by=(folder,))
