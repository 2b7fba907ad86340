import pyarrow as pa
import pytest

from laminar.errors import InputError
from laminar.io.schema import (
    arranged,
    changed_fields,
    check_columns,
    conform,
    pack_schema,
    physical_schema,
    physical_type,
    unpack_schema,
)


@pytest.mark.parametrize(
    ("logical", "physical"),
    [
        (pa.int64(), pa.int64()),
        (pa.string(), pa.string()),
        (pa.large_string(), pa.large_string()),
        (pa.string_view(), pa.string()),
        (pa.binary_view(), pa.binary()),
        (pa.list_(pa.string_view()), pa.list_(pa.string())),
        (pa.large_list(pa.binary_view()), pa.large_list(pa.binary())),
        (pa.list_(pa.string_view(), 2), pa.list_(pa.string(), 2)),
        (pa.list_view(pa.int64()), pa.list_view(pa.int64())),
        (pa.map_(pa.string_view(), pa.int8()), pa.map_(pa.string(), pa.int8())),
        (
            pa.struct([pa.field("x", pa.string_view(), nullable=False)]),
            pa.struct([pa.field("x", pa.string(), nullable=False)]),
        ),
        (pa.dictionary(pa.int8(), pa.string(), True), pa.dictionary(pa.int32(), pa.string(), True)),
        (pa.dictionary(pa.int64(), pa.string()), pa.dictionary(pa.int64(), pa.string())),
    ],
)
def test_logical_types_map_to_physical_types(logical, physical):
    assert physical_type(logical) == physical


def test_the_physical_schema_keeps_all_but_types():
    logical = pa.schema(
        [
            pa.field("a", pa.string_view(), nullable=False, metadata={"PARQUET:field_id": "1"}),
            pa.field("b", pa.string_view()),
            pa.field("c", pa.int64()),
        ]
    )
    physical = physical_schema(logical, ["a", "c"])
    assert physical.types == [pa.dictionary(pa.int32(), pa.string()), pa.string(), pa.int64()]
    assert physical.names == logical.names
    assert physical.field("a").metadata == {b"PARQUET:field_id": b"1"}
    assert not physical.field("a").nullable


def test_conform_casts_by_position():
    batch = pa.record_batch({"x": pa.array(["a", "b"], pa.string_view())})
    schema = pa.schema([pa.field("x", pa.string(), nullable=False)])
    assert conform(batch, schema).schema == schema
    assert conform(batch, schema).to_pylist() == batch.to_pylist()


def test_conform_decodes_dictionaries():
    batch = pa.record_batch({"x": pa.array(["a", None, "a"]).dictionary_encode()})
    schema = pa.schema([("x", pa.string_view())])
    assert conform(batch, schema).schema == schema
    assert conform(batch, schema).to_pylist() == batch.to_pylist()


def test_conform_refuses_nulls_in_a_required_column():
    batch = pa.record_batch({"x": pa.array(["a", None])})
    with pytest.raises(pa.ArrowInvalid, match="'x' is not nullable, but contains nulls"):
        conform(batch, pa.schema([pa.field("x", pa.string(), nullable=False)]))


BASE = pa.schema([("a", pa.int64()), ("b", pa.string())])


def test_columns_are_arranged_by_name():
    batch = pa.record_batch({"b": ["x"], "c": [1.5], "a": [7]})
    wanted = pa.schema([("a", pa.int64()), ("b", pa.string()), ("new", pa.int8())])
    assert arranged(batch, wanted).to_pylist() == [{"a": 7, "b": "x", "new": None}]


def test_key_columns_must_exist_and_be_unambiguous():
    twice = pa.schema([("a", pa.int64()), ("b", pa.int64()), ("b", pa.int64())])
    check_columns(twice, ["a"], "file")
    with pytest.raises(InputError, match="file has no column 'x'; it has: a, b, b"):
        check_columns(twice, ["a", "x"], "file")
    with pytest.raises(InputError, match="2 columns named 'b'"):
        check_columns(twice, ["b"], "file")


def test_packed_schemas_keep_metadata():
    schema = pa.schema([pa.field("a", pa.string_view(), metadata={"k": "v"})], metadata={"x": "y"})
    assert unpack_schema(pack_schema(schema)).equals(schema, check_metadata=True)


def test_changes_are_described():
    written = pa.schema([("a", pa.int32()), ("b", pa.string())])
    assert changed_fields(BASE, written) == {"a": "int64 becomes int32"}
