import pyarrow as pa
import pytest

from laminar.errors import InputError
from laminar.io.schema import conform
from laminar.io.schema_union import common_schema, differences, wider

BASE = pa.schema([("a", pa.int64()), ("b", pa.string())])


@pytest.mark.parametrize(
    ("other", "message"),
    [
        (pa.schema([("a", pa.int64()), ("c", pa.string())]), "column 'b' is only in the first"),
        (pa.schema([("a", pa.string()), ("b", pa.string())]), "'a' is int64 in the first, string"),
        (pa.schema([("a", pa.int64())]), "column 'b' is only in the first (with `union_by_name`"),
        (BASE.append(pa.field("c", pa.int8())), "column 'c' is only in the second"),
    ],
)
def test_different_schemas_name_the_files_and_the_difference(other, message):
    with pytest.raises(InputError) as refused:
        common_schema([("one", BASE), ("two", BASE), ("three", other), ("four", BASE)])
    assert "one and three have different schemas" in str(refused.value)
    assert message in str(refused.value)


def test_schemas_with_missing_columns_are_merged_by_name():
    one = pa.schema([pa.field("a", pa.int32(), nullable=False), ("b", pa.null())], {"from": "one"})
    two = pa.schema([pa.field("c", pa.int8(), nullable=False), ("a", pa.int64())])
    three = pa.schema([("b", pa.string()), ("a", pa.int32())])
    schemas = [("one", one), ("two", two), ("three", three)]
    common = common_schema(schemas, union_by_name=True)
    assert common == pa.schema([("a", pa.int64()), ("b", pa.string()), ("c", pa.int8())])
    assert common.metadata == {b"from": b"one"}
    assert differences(schemas, common) == (
        "column 'a' is int64; some files had int32",
        "column 'b' is null for 1 of 3 files",
        "column 'c' is null for 2 of 3 files",
    )


def test_column_order_and_nullability_may_differ_by_default():
    other = pa.schema([("b", pa.string()), pa.field("a", pa.int64(), nullable=False)])
    assert common_schema([("one", BASE), ("two", other)]) == BASE
    assert common_schema([("two", other), ("one", BASE)]).field("a").nullable
    assert differences([("one", BASE), ("two", other)], BASE) == ()


@pytest.mark.parametrize(
    ("one", "other", "both"),
    [
        (pa.int8(), pa.int64(), pa.int64()),
        (pa.int32(), pa.uint32(), pa.int64()),
        (pa.float32(), pa.float64(), pa.float64()),
        (pa.int64(), pa.float64(), pa.float64()),
        (pa.int32(), pa.float32(), pa.float64()),
        (pa.decimal128(10, 2), pa.decimal128(15, 4), pa.decimal128(15, 4)),
        (pa.timestamp("ms"), pa.timestamp("us"), pa.timestamp("us")),
        (pa.string(), pa.string_view(), pa.string()),
        (pa.dictionary(pa.int8(), pa.string()), pa.large_string(), pa.string()),
        (pa.null(), pa.list_(pa.string()), pa.list_(pa.string())),
        (pa.list_(pa.null()), pa.list_(pa.string()), pa.list_(pa.string())),
        (pa.int64(), pa.string(), None),
        (pa.int64(), pa.decimal128(10, 2), None),
        (pa.float64(), pa.decimal128(10, 2), None),
        (pa.string(), pa.binary(), None),
        (pa.date32(), pa.timestamp("us"), None),
        (pa.timestamp("us"), pa.timestamp("us", "UTC"), None),
        (pa.timestamp("us", "UTC"), pa.timestamp("us", "Europe/Berlin"), pa.timestamp("us", "UTC")),
        (
            pa.struct([("x", pa.int8()), ("y", pa.int8())]),
            pa.struct([("z", pa.int8()), ("y", pa.int16())]),
            pa.struct([("x", pa.int8()), ("y", pa.int16()), ("z", pa.int8())]),
        ),
        (pa.struct([("x", pa.int8())]), pa.struct([("x", pa.string())]), None),
    ],
)
def test_the_common_type_holds_the_values_of_both(one, other, both):
    assert wider(one, other) == both
    assert (wider(other, one) is None) == (both is None)
    if both is not None:
        for kind in (one, other):  # and columns can be read so
            schema = pa.schema([("x", both)])
            assert conform(pa.record_batch({"x": pa.nulls(3, kind)}), schema).schema == schema


def test_an_integer_that_a_float_would_round_is_refused():
    batch = pa.record_batch({"id": [2**53 + 1]})
    with pytest.raises(
        pa.ArrowInvalid,
        match=r"does not fit double, the common .*: Integer value 9007199254740993 not",
    ):
        conform(batch, pa.schema([("id", pa.float64())]))


def test_duplicate_column_names_cannot_be_merged_by_name():
    twice = pa.schema([("a", pa.int64()), ("a", pa.int64())])
    assert common_schema([("one", twice), ("two", twice)]) == twice
    with pytest.raises(InputError, match="two has duplicate column names,"):
        common_schema([("one", BASE), ("two", twice)], union_by_name=True)


def test_metadata_may_differ_and_the_first_wins():
    first = BASE.with_metadata({"from": "first"})
    common = common_schema([("one", first), ("two", BASE.with_metadata({"from": "second"}))])
    assert common.metadata == {b"from": b"first"}
