"""Spark itself is the oracle in tests/interop/test_buckets.py."""

import uuid

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from pyiceberg import types
from pyiceberg.transforms import BucketTransform

from laminar import HashPartitioner
from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.partition.buckets import iceberg_buckets, spark_hashes
from tests.partition.bucket_keys import key_columns

KEYS = key_columns()
ICEBERG = {
    **dict.fromkeys(["int8", "int16", "int32", "uint8", "uint16"], types.IntegerType()),
    **dict.fromkeys(["int64", "uint32"], types.LongType()),
    **{f"decimal{digits}": types.DecimalType(digits, 2) for digits in (9, 18, 19, 38)},
    "date": types.DateType(),
    "time": types.TimeType(),
    "instant": types.TimestamptzType(),
    "local": types.TimestampType(),
    "string": types.StringType(),
    "binary": types.BinaryType(),
    "fixed": types.FixedType(7),
}


@pytest.mark.parametrize("name", ICEBERG)
def test_iceberg_buckets_equal_pyiceberg(name):
    bucket = BucketTransform(100_003).transform(ICEBERG[name])
    partitioner = HashPartitioner(["key"], ["a"], 100_003, hash="iceberg")
    found = partitioner.vnodes(pa.record_batch({"key": KEYS[name]}))
    assert found.tolist() == [bucket(value) or 0 for value in KEYS[name].to_pylist()]


def test_iceberg_buckets_of_uuids_and_nanoseconds_equal_pyiceberg():
    value, transform = uuid.UUID(int=2**127 + 5), BucketTransform(2**31 - 1).transform
    found = iceberg_buckets(pa.array([value.bytes], pa.uuid()), 2**31 - 1)
    assert found.tolist() == [transform(types.UUIDType())(value)]
    found = iceberg_buckets(pa.array([-1, 1999], pa.timestamp("ns")), 2**31 - 1)
    assert found.tolist() == list(map(transform(types.TimestampType()), [-1, 1]))


@pytest.mark.parametrize("texts", [[""], ["é"], ["abcde", "", "語"], ["a", "bcdefg"] * 9000])
def test_spark_hashes_do_not_depend_on_the_buffer_offset(texts):
    padded = {text: spark_hashes([pa.array([text, "padding"])])[0] for text in set(texts)}
    assert spark_hashes([pa.array(texts)]).tolist() == [padded[text] for text in texts]


def test_spark_hash_matches_the_documented_example():
    row = [pa.array(["Spark"]), pa.array([[123]], pa.list_(pa.int32())), pa.array([2], pa.int32())]
    assert spark_hashes(row).tolist() == [-1321691492]


@pytest.mark.parametrize("name", KEYS)
def test_spark_hashes_do_not_depend_on_batch_boundaries(name):
    columns = [KEYS["int32"], KEYS[name]]
    whole = spark_hashes(columns).tolist()
    for rows in (slice(0, 0), slice(0, 1), slice(1, 2), slice(9, 10), slice(13, 99)):
        assert spark_hashes([column[rows] for column in columns]).tolist() == whole[rows]


@pytest.mark.parametrize(
    ("name", "layout"),
    [
        ("string", lambda keys: keys.cast(pa.string_view())),
        ("string", pc.dictionary_encode),
        ("int64", pc.run_end_encode),
        ("date", lambda keys: keys.cast(pa.date64())),
        ("decimal9", lambda keys: keys.cast(pa.decimal32(9, 2))),
        ("decimal38", lambda keys: keys.cast(pa.decimal256(38, 2))),
        ("list", lambda keys: pa.array(keys.to_pylist(), pa.list_view(pa.string()))),
    ],
)
def test_the_arrow_layout_does_not_matter(name, layout):
    plain, other = KEYS[name][3:], layout(KEYS[name])[3:]
    assert spark_hashes([other]).tolist() == spark_hashes([plain]).tolist()
    if name in ICEBERG:
        assert iceberg_buckets(other, 997).tolist() == iceberg_buckets(plain, 997).tolist()


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        *(("iceberg", KEYS[name].type) for name in KEYS if name not in ICEBERG),
        ("spark", pa.list_(pa.map_(pa.int8(), pa.int8()))),
        ("spark", pa.decimal256(39, 0)),
        ("spark", pa.float16()),
    ],
)
def test_unsupported_keys_are_refused_by_name(name, kind):
    with pytest.raises(UnsupportedKeyError, match=r"column 'key': \w+ cannot bucket by"):
        HashPartitioner(["key"], ["a"], hash=name).split(
            pa.record_batch({"key": pa.nulls(1, kind)})
        )


@pytest.mark.parametrize(("name", "why"), [("hive", "one of laminar"), ("iceberg", "one column")])
def test_invalid_options_are_refused(name, why):
    with pytest.raises(ConfigError, match=why):
        HashPartitioner(["a", "b"], ["a"], hash=name)
