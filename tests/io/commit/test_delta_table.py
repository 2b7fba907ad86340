import json
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, QueryBuilder, write_deltalake

import laminar
from laminar.errors import InputError, OutputError
from laminar.io.commit.delta.table import DeltaTable as Target
from laminar.io.output_options import OutputOptions
from tests.io.copying import copy
from tests.io.read.generated import read_as_job


@pytest.fixture
def lake(tmp_path):
    return tmp_path / "lake"


@pytest.fixture
def append(tmp_path, lake):
    def append(columns, **options):
        rows = pa.table(columns)
        pq.write_table(rows.append_column("id", [range(len(rows))]), tmp_path / "in.parquet")
        out = lake / str(len(list(lake.glob("*"))))
        return copy(tmp_path / "in.parquet", out, table=f"delta:{lake}", **options)

    return append


def create(lake, field, **options):
    DeltaTable.create(lake, pa.schema([field, ("id", pa.int64())]), **options)


def query(lake, text):
    return pa.table(QueryBuilder().register("t", DeltaTable(lake)).execute(text)).to_pydict()


def test_nested_types_are_converted(append, lake):
    inner = pa.struct({"u": pa.uint8(), "t": pa.timestamp("ms", "Asia/Tokyo"), "h": pa.float16()})
    columns = {
        "m": pa.array(
            [{"k": [{"u": 200, "t": 1, "h": 0.5}]}, None], pa.map_(pa.string(), pa.list_(inner))
        ),
        "f": pa.array([[2**32 - 1], [0]], pa.list_(pa.uint32(), 1)),
        "b": pa.array([[b"ab"], None], pa.list_(pa.binary(2))),
    }
    append(columns)
    assert query(lake, "select m, f, b from t") == pa.table(columns).to_pydict()


def test_struct_fields_are_matched_by_name_and_checked(append, lake):
    create(
        lake,
        ("s", pa.struct([pa.field("a", pa.int64(), False), ("b", pa.int64()), ("c", pa.int64())])),
    )
    append({"s": pa.array([{"b": 2, "a": 1}, None], pa.struct({"b": pa.int8(), "a": pa.int8()}))})
    for values, error, message in [
        ([{"a": 1}, {"a": None}], InputError, "the required field 'a' contains nulls"),
        ([{"b": 1}], OutputError, "requires column 's.a'"),
        ([{"a": 1, "d": 1}], OutputError, "has no column 's.d'"),
        ([{"a": "x"}], OutputError, "column 's.a' is string, and int64"),
    ]:
        with pytest.raises(error, match=message):
            append({"s": values})
    assert query(lake, "select s from t") == {"s": [{"a": 1, "b": 2, "c": None}, None]}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (pa.array([[1]], pa.list_(pa.time64("us"))), "'x.element' is time64"),
        ([{"a": 1, "A": 2}], "Delta ignores case"),
    ],
)
def test_an_unsupported_schema_is_refused_before_any_file_is_written(append, lake, values, message):
    with pytest.raises(OutputError, match=message):
        append({"x": values})
    assert not list(lake.rglob("*.parquet"))


def test_nested_invariants_are_refused(append, lake):
    rule = {"delta.invariants": json.dumps({"expression": {"expression": "s.a > 0"}})}
    create(lake, ("s", pa.struct([pa.field("a", pa.int64(), metadata=rule)])))
    with pytest.raises(OutputError, match=r"delta\.invariants on column 's\.a'"):
        append({"s": [{"a": -1}]})


def test_append_only_and_varchar_constraints_are_enforced(append, lake):
    field = pa.field("x", pa.string(), metadata={"__CHAR_VARCHAR_TYPE_STRING": "varchar(2)"})
    create(lake, field, configuration={"delta.appendOnly": "true"})
    append({"x": ["éé"]})
    with pytest.raises(OutputError, match="is append-only"):
        append({"x": ["a"]}, replace_rows=True)
    with pytest.raises(OutputError, match="3 characters, but the table allows 2"):
        append({"x": ["abc"]})
    assert query(lake, "select x from t") == {"x": ["éé"]}


@pytest.mark.parametrize(
    ("place", "inside", "outside"),
    [
        (
            "abfss://a@x.dfs.core.windows.net/t",
            "abfs://a@x.dfs.core.windows.net/t/1",
            "abfss://b@x.dfs.core.windows.net/t/1",
        ),
        ("s3://a/t", "s3a://a/t/1", "gs://a/t/1"),
        ("s3://a/t", "s3://a/t", "s3://a/t2/1"),
    ],
)
def test_the_output_must_be_inside_the_table(monkeypatch, place, inside, outside):
    monkeypatch.setattr(DeltaTable, "is_deltatable", lambda **_: False)  # no request is made
    table = Target(place, OutputOptions())
    table.check_folder(inside)
    with pytest.raises(OutputError, match="are in its folder"):
        table.check_folder(outside)


def test_the_log_has_correct_bounds_and_null_counts(append, lake):
    large = Decimal("12345678901234567890.12")
    columns = {
        "s": [{"a": 5}, None, {"a": -5}],
        "text": ["a", "z" * 40, None],
        "d": [large, -large, None],
        "t": pa.array([0, 1, None], pa.timestamp("us", "UTC")),
        "f": [1.5, 2.5, None],
        "binary": [b"a", b"z", None],
        "list": [[1], [], None],
    }
    append(columns, row_group_rows=1)
    actions = map(json.loads, next(lake.glob("_delta_log/*.json")).read_text().splitlines())
    (stats,) = (
        json.loads(it["add"]["stats"], parse_float=Decimal) for it in actions if "add" in it
    )
    time = "1970-01-01T00:00:00"
    assert stats == {
        "numRecords": 3,
        "minValues": {"s": {"a": -5}, "text": "a", "d": -large, "t": f"{time}Z", "f": 1.5, "id": 0},
        "maxValues": {
            "s": {"a": 5},
            "text": "z" * 31 + "{",
            "d": large,
            "t": f"{time}.000001Z",
            "f": 2.5,
            "id": 2,
        },
        "nullCount": {"s": {"a": 1}, "id": 0} | dict.fromkeys(list(columns)[1:-1], 1),
    }
    for where in (f"text = '{'z' * 40}'", f"t > '{time}Z'"):
        assert query(lake, f"select id from t where {where}") == {"id": [1]}


@pytest.mark.parametrize(
    "values",
    [
        pa.array([1.0, float("nan")]),
        pa.array([1.0, float("inf")]),
        pa.array([1.0, float("-inf")]),
        pa.array(["a", "z" * 5000]),
        pa.array([0, 3_000_000], pa.date32()),
        pa.array([b"a", b"z"]),
    ],
)
def test_filters_find_rows_in_a_column_without_bounds(append, lake, values):
    append({"x": values})
    rows = DeltaTable(lake).to_pyarrow_dataset().to_table(filter=pc.field("x") == values[0])
    assert rows["id"].to_pylist() == [0]
    assert query(lake, "select id from t where x is not null and id > 0") == {"id": [1]}


def test_filters_find_rows_in_null_and_unindexed_columns(append, lake):
    columns = {"null": pa.nulls(1, pa.int64()), "list": [[1]], "s": [{"a": 1, "b": 1}]}
    numbers = {f"c{number}": [1] for number in range(34)}
    append(columns | numbers)
    dataset = DeltaTable(lake).to_pyarrow_dataset()
    for condition in (pc.field("null").is_null(), *(pc.field(name) == 1 for name in numbers)):
        assert dataset.to_table(filter=condition).num_rows == 1, condition


@pytest.mark.parametrize("kind", [pa.int64(), pa.list_(pa.int64()), pa.struct({"a": pa.int64()})])
def test_is_null_finds_omitted_and_all_null_columns(append, lake, kind):
    DeltaTable.create(lake, pa.schema({"x": kind, "y": pa.int64(), "id": pa.int64()}))
    append({"y": [1]})
    append({"y": [1], "x": pa.nulls(1, kind)})
    rows = DeltaTable(lake).to_pyarrow_dataset().to_table(filter=pc.field("x").is_null())
    assert rows.to_pylist() == [{"x": None, "y": 1, "id": 0}] * 2
    assert query(lake, "select id from t where x is null") == {"id": [0, 0]}


def test_a_five_digit_year_in_a_partition_is_refused_before_the_commit(append, lake):
    with pytest.raises(OutputError, match=r"column 'day' has .* a year outside -32766 to 9999"):
        append({"day": pa.array([2_932_897], pa.date32())}, partition_by=("day",))
    append({"day": pa.array([2_932_896], pa.date32())}, partition_by=("day",))
    assert str(query(lake, "select day from t")["day"][0]) == "9999-12-31"


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", ["disk/t", "./disk/app/../t/", "app/../t", "{cwd}/app/../t", "file://{cwd}/app/../t"]
)
def test_a_path_names_the_same_table_as_for_the_operating_system(path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "disk/app").mkdir(parents=True)
    (tmp_path / "app").symlink_to("disk/app")
    write_deltalake("disk/t", pa.table({"k": [1]}))
    write_deltalake("t", pa.table({"k": [100]}))
    path = path.format(cwd=tmp_path)
    laminar.sql("select k + 1 k from t", {"t": path}, table=f"delta:{path}", replace_rows=True)
    assert query("disk/t", "select k from t") == {"k": [2]}
    assert query("t", "select k from t") == {"k": [100]}


def test_a_table_may_have_a_percent_escape_in_its_path(tmp_path):
    pq.write_table(pa.table({"id": [1]}), tmp_path / "in.parquet")
    table = tmp_path / "a%20b"
    copy(tmp_path / "in.parquet", table / "new", table=f"delta:{table}")
    assert read_as_job(table)[1] == [{"id": 1}]
