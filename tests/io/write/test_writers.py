import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from laminar.errors import OutputError
from laminar.io.schema import conform, physical_schema
from laminar.io.write.dictionary_choice import dictionary_columns
from laminar.io.write.part_files import FolderFile, FolderFiles
from laminar.io.write.writers import (
    FOOTER_BYTES_PER_COLUMN,
    Encoding,
    WriterBudget,
    check_writable,
    open_partition,
)

BUDGET = WriterBudget(footers_bytes=1 << 20, row_group_bytes=1 << 20)

FIELDS = {
    "string_view": pa.field("c", pa.string_view()),
    "binary_view": pa.field("c", pa.binary_view()),
    "large_string": pa.field("c", pa.large_string()),
    "not null": pa.field("c", pa.string(), nullable=False),
    "decimal": pa.field("c", pa.decimal128(15, 2)),
    "decimal32": pa.field("c", pa.decimal32(5, 2)),
    "time zone": pa.field("c", pa.timestamp("ns", "Europe/Berlin")),
    "duration": pa.field("c", pa.duration("ms")),
    "dictionary": pa.field("c", pa.dictionary(pa.int32(), pa.string())),
    "ordered": pa.field("c", pa.dictionary(pa.int8(), pa.string(), ordered=True)),
    "list": pa.field("c", pa.list_(pa.string_view())),
    "list view": pa.field("c", pa.list_view(pa.int64())),
    "fixed list": pa.field("c", pa.list_(pa.int64(), 2)),
    "struct": pa.field("c", pa.struct([("x", pa.string_view()), ("y", pa.int8())])),
    "map": pa.field("c", pa.map_(pa.string(), pa.int64())),
    "uuid": pa.field("c", pa.uuid()),
    "metadata": pa.field("c", pa.int64(), metadata={"PARQUET:field_id": "5", "m": "n"}),
}


def read_back(path, output_format):
    if output_format == "parquet":
        return pq.read_schema(path), pq.read_table(path)
    with pa.ipc.open_file(path) as reader:
        return reader.schema, reader.read_all()


@pytest.mark.parametrize("output_format", ["parquet", "arrow"])
@pytest.mark.parametrize("field", FIELDS.values(), ids=FIELDS.keys())
def test_the_schema_round_trips(field, output_format, tmp_path):
    nulls_of_fixed_size = output_format == "parquet" and pa.types.is_fixed_size_list(field.type)
    if nulls_of_fixed_size and pa.cpp_version_info.major < 26:
        pytest.skip("pyarrow 25 cannot read a null list of fixed size from Parquet")
    logical = pa.schema([field], metadata={"made": "here", "pandas": "{}"})
    column = pa.array([], field.type) if not field.nullable else pa.nulls(3, field.type)
    if output_format == "parquet":  # what Parquet itself keeps is what a Parquet input has
        pq.write_table(pa.table([column], schema=logical), tmp_path / "source.parquet")
        logical = pq.read_schema(tmp_path / "source.parquet")
    physical = physical_schema(logical, [])
    notes = check_writable(logical, [], output_format, "none")
    rows = conform(pa.record_batch([column.cast(logical.field(0).type)], schema=logical), physical)
    file = open_partition(
        FolderFiles(tmp_path).create("part"),
        Encoding(logical, physical, output_format, "none"),
        BUDGET,
    )
    file.write(pa.Table.from_batches([rows]))
    file.write(pa.Table.from_batches([rows, rows]))
    size_bytes = file.close()
    schema, table = read_back(tmp_path / "part", output_format)
    assert schema.equals(logical, check_metadata=True)
    assert table.num_rows == 3 * len(rows)
    assert notes == ()
    assert size_bytes == (tmp_path / "part").stat().st_size


def test_dictionary_encoded_text_is_read_back_as_text(tmp_path):
    logical = pa.schema([("s", pa.string_view()), ("t", pa.string())])
    physical = physical_schema(logical, ["s", "t"])
    encoding = Encoding(logical, physical, "parquet", "snappy")
    file = open_partition(
        FolderFiles(tmp_path).create("part"), encoding, WriterBudget(1 << 20, row_group_bytes=1)
    )
    for values in (["a", None, "b"], ["c", "a", "c"]):
        text = pa.array(values)
        batch = pa.record_batch([text.dictionary_encode()] * 2, schema=physical)
        other = pa.record_batch([pa.array(["z", "a"]).dictionary_encode()] * 2, schema=physical)
        file.write(pa.Table.from_batches([batch, other]))
    file.close()
    table = pq.read_table(tmp_path / "part")
    assert table.schema == logical
    assert table["s"].to_pylist() == ["a", None, "b", "z", "a", "c", "a", "c", "z", "a"]
    assert table["t"].to_pylist() == table["s"].to_pylist()
    assert pq.ParquetFile(tmp_path / "part").metadata.num_row_groups == 2


def test_dictionaries_of_an_arrow_file_grow(tmp_path):
    logical = pa.schema([("d", pa.dictionary(pa.int8(), pa.string()))])
    physical = physical_schema(logical, [])
    file = open_partition(
        FolderFiles(tmp_path).create("part"),
        Encoding(logical, physical, "arrow", "lz4"),
        BUDGET,
    )
    for values in (["a", "b"], ["c", "b"], ["d", None]):
        column = pa.array(values).dictionary_encode()
        file.write(pa.table([column], schema=physical))
    file.close()
    schema, table = read_back(tmp_path / "part", "arrow")
    assert schema == logical
    assert table["d"].to_pylist() == ["a", "b", "c", "b", "d", None]


@pytest.mark.parametrize("output_format", ["parquet", "arrow"])
def test_a_partition_without_rows_is_a_file_with_the_schema(output_format, tmp_path):
    logical = pa.schema([("s", pa.string_view())])
    encoding = Encoding(logical, physical_schema(logical, ["s"]), output_format, "none")
    open_partition(FolderFiles(tmp_path).create("part"), encoding, BUDGET).close()
    schema, table = read_back(tmp_path / "part", output_format)
    assert schema == logical
    assert table.num_rows == 0


def test_only_columns_that_repeat_get_a_dictionary():
    rows = pa.table(
        {
            "unique": list(range(1000)),
            "few": [i % 10 * 1000 for i in range(1000)],
            "dense": [i % 100 for i in range(1000)],
            "flag": [i % 2 == 0 for i in range(1000)],
            "encoded": pa.array([str(i) for i in range(1000)]).dictionary_encode(),
            "nested": [[i % 2] for i in range(1000)],
        }
    )
    assert dictionary_columns(rows) == ("few", "encoded")


def test_integers_without_a_dictionary_are_delta_encoded(tmp_path):
    rows = pa.table(
        {
            "id": pa.array([7, None, -(2**63), 2**63 - 1]),
            "count": pa.array([1, 2**64 - 1, None, 0], pa.uint64()),
            "day": pa.array([0, 1, None, -1], pa.int32()).cast(pa.date32()),
            "price": pa.array(["1.5", "-2.25", None, "0"]).cast(pa.decimal128(18, 2)),
            "sum": pa.array(["1.5", "-2.25", None, "0"]).cast(pa.decimal128(19, 2)),
            "few": pa.array([1, 1, 1, None]),
            "share": [0.5, None, 1.0, 2.0],
        }
    )
    encoding = Encoding(rows.schema, rows.schema, "parquet", "snappy", dictionaries=("few",))
    file = open_partition(FolderFiles(tmp_path).create("part"), encoding, BUDGET)
    file.write(rows, last=True)
    file.close()
    assert pq.read_table(tmp_path / "part").equals(rows)
    group = pq.read_metadata(tmp_path / "part").row_group(0)
    chunks = [group.column(i) for i in range(group.num_columns)]
    delta_encoded = {c.path_in_schema for c in chunks if "DELTA_BINARY_PACKED" in c.encodings}
    assert delta_encoded == {"id", "count", "day", "price"}


def test_columns_that_share_a_name_or_path_round_trip(tmp_path):
    """Encodings go by name, and by path: a dot in a name looks like a struct."""
    columns = [pa.array([1, 2]), pa.array(["x", "y"]), pa.array([3, 4]), pa.array([{"b": "z"}] * 2)]
    rows = pa.Table.from_arrays(columns, ["a", "a", "s.b", "s"])
    encoding = Encoding(rows.schema, rows.schema, "parquet", "snappy", dictionaries=())
    file = open_partition(FolderFiles(tmp_path).create("part"), encoding, BUDGET)
    file.write(rows, last=True)
    file.close()
    group = pq.ParquetFile(tmp_path / "part").read()
    assert group.columns == rows.columns


def test_a_type_that_the_format_changes_is_noted():
    schema = pa.schema([("t", pa.timestamp("s"))])
    notes = check_writable(schema, [], "parquet", "snappy")
    assert notes == ("column 't': timestamp[s] becomes timestamp[ms] in parquet",)


def test_a_type_that_the_format_lacks_is_refused():
    schema = pa.schema([("t", pa.month_day_nano_interval())])
    with pytest.raises(OutputError, match="cannot write this schema as parquet"):
        check_writable(schema, [], "parquet", "snappy")


@pytest.mark.parametrize("output_format", ["parquet", "arrow"])
def test_an_unwritable_path_is_named_in_the_error(output_format, tmp_path):
    logical = pa.schema([("x", pa.int64())])
    path = tmp_path / "missing" / "part"
    file = open_partition(
        FolderFile(path, lambda: None),
        Encoding(logical, logical, output_format, "none"),
        BUDGET,
    )
    with pytest.raises(OutputError) as refused:
        file.write(pa.table({"x": [1]}), last=True)
    assert str(path) in str(refused.value)
    assert "No such file" in str(refused.value)


@pytest.mark.slow
@given(
    st.lists(st.integers(1, 9_000), min_size=1, max_size=12),
    st.integers(0, 20_000),
    st.integers(1, 200_000),
    st.booleans(),
)
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=30)
def test_spilling_keeps_row_order_and_bounds_the_row_group_count(
    tmp_path, sizes, footers, group_bytes, last
):
    """All rows are written in order, and the footer metadata stays within its budget."""
    schema = pa.schema([("x", pa.int64()), ("s", pa.dictionary(pa.int32(), pa.string()))])
    budget = WriterBudget(footers_bytes=footers, row_group_bytes=group_bytes)
    encoding = Encoding(schema, schema, "parquet", "snappy", ("s",))
    file = open_partition(FolderFiles(tmp_path).create("part"), encoding, budget, tmp_path)
    start = 0
    for i, rows in enumerate(sizes):
        numbers = pa.array(range(start, start + rows))
        text = numbers.cast(pa.string()).dictionary_encode()
        file.write(pa.table([numbers, text], schema=schema), last=last and i == len(sizes) - 1)
        start += rows
    file.close()
    table = pq.read_table(tmp_path / "part")
    assert table["x"].to_pylist() == list(range(start))
    assert table["s"].cast(pa.string()).equals(table["x"].cast(pa.string()))
    groups = pq.read_metadata(tmp_path / "part").num_row_groups
    spilled_groups = 1 + start * 20 // group_bytes
    assert groups <= footers // (2 * FOOTER_BYTES_PER_COLUMN) + spilled_groups + last
    assert sorted(path.name for path in tmp_path.iterdir()) == ["part"]


def test_the_fields_of_a_struct_count_as_columns_for_the_size_of_row_groups(tmp_path):
    fields = {f"f{number}": pa.array(range(100)) for number in range(200)}
    flat = pa.table(fields)
    for name, rows in {"flat": flat, "nested": pa.table({"s": flat.to_struct_array()})}.items():
        encoding = Encoding(rows.schema, rows.schema, "parquet", "none")
        budget = WriterBudget(footers_bytes=8 << 20, row_group_bytes=32 << 20)
        file = open_partition(FolderFile(tmp_path / name, lambda: None), encoding, budget, tmp_path)
        for _ in range(5):
            file.write(rows)
        file.close()
        written = pq.read_metadata(tmp_path / name)
        assert (written.num_rows, written.num_row_groups) == (500, 1), name


@pytest.mark.parametrize("nest", [pa.list_, lambda kind: pa.struct([("field", kind)])])
def test_arrow_output_accepts_a_nested_run_end_encoded_type(nest):
    schema = pa.schema([("nested", nest(pa.run_end_encoded(pa.int32(), pa.string())))])
    assert not check_writable(schema, [], "arrow", "none")
