"""The hash contract: the reference implementation, golden vectors, keys and vnodes."""

import json
import subprocess
import sys
from datetime import date
from decimal import Decimal
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.partition.hashing import (
    HASH_VERSION,
    VNODES_MAX,
    check_key_type,
    hash_array,
    hash_columns,
    mix64,
    vnodes_of,
)
from tests.partition.hash_cases import CASES, hashes_of, plain, ticks
from tests.partition.hash_reference import (
    GOLDEN,
    MASK,
    mix,
    nullable,
    reference_combined,
    reference_integer,
)


@pytest.mark.parametrize("name", CASES)
@settings(max_examples=settings.default.max_examples // 3)
@given(data=st.data())
@pytest.mark.slow
def test_agrees_with_the_reference_with_nulls_and_in_slices(name, data):
    make, values, reference = CASES[name]
    rows = data.draw(st.lists(st.none() | values, max_size=20))
    start = data.draw(st.integers(0, len(rows)))
    stop = data.draw(st.integers(start, len(rows)))
    array = make(rows).slice(start, stop - start)
    assert hashes_of(array) == list(map(nullable(reference), rows[start:stop]))


GOLDEN_VECTORS = json.loads((Path(__file__).parent / "golden_hashes.json").read_text())

GOLDEN_COLUMNS = {
    "null": (plain(pa.null()), lambda text: None),
    "integer": (None, int),
    "boolean": (plain(pa.bool_()), lambda text: text == "true"),
    "float": (plain(pa.float64()), float),
    "decimal": (plain(pa.decimal128(38, 10)), Decimal),
    "date": (plain(pa.date32()), date.fromisoformat),
    "timestamp_ns": (ticks(pa.timestamp("ns")), int),
    "time_ns": (ticks(pa.time64("ns")), int),
    "duration_ns": (ticks(pa.duration("ns")), int),
    "string": (plain(pa.string()), str),
    "binary": (plain(pa.binary()), bytes.fromhex),
    "list_of_integer": (plain(pa.list_(pa.int64())), json.loads),
    "struct_of_integer_and_string": (
        plain(pa.struct([("a", pa.int64()), ("b", pa.string())])),
        lambda text: dict(zip("ab", json.loads(text), strict=True)),
    ),
}


def golden_array(family, text):
    make, parse = GOLDEN_COLUMNS[family]
    value = parse(text)
    if make is None:
        make = plain(pa.uint64() if value >= 2**63 else pa.int64())
    return make([value])


def test_golden_vectors_match_the_hash_version():
    assert GOLDEN_VECTORS["hash_version"] == HASH_VERSION


@pytest.mark.parametrize("vector", GOLDEN_VECTORS["values"], ids=lambda v: f"{v[0]}-{v[1][:24]}")
def test_golden_value(vector):
    family, text, expected = vector
    assert f"{hash_array(golden_array(family, text))[0]:016x}" == expected


@pytest.mark.parametrize("vector", GOLDEN_VECTORS["keys"], ids=lambda v: str(v[0])[:60])
def test_golden_key(vector):
    columns, expected, vnodes = vector
    hashes = hash_columns([golden_array(family, text) for family, text in columns])
    assert f"{hashes[0]:016x}" == expected
    assert {count: int(vnodes_of(hashes, int(count))[0]) for count in vnodes} == vnodes


def test_xxh3_of_the_empty_string_is_the_published_one():
    assert hashes_of(pa.array([""])) == [0x2D06800538D394C2]


def test_column_order_affects_the_hash():
    a, b = pa.array([1, 2, None]), pa.array([2, 1, 1])
    assert hash_columns([a, b]).tolist() != hash_columns([b, a]).tolist()
    expected = [
        reference_combined(nullable(reference_integer)(x), reference_integer(y))
        for x, y in zip(a.to_pylist(), b.to_pylist(), strict=True)
    ]
    assert hash_columns([a, b]).tolist() == expected


def test_a_key_needs_a_column():
    with pytest.raises(UnsupportedKeyError, match="at least one column"):
        hash_columns([])


@given(st.lists(st.integers(0, MASK), max_size=20), st.integers(1, VNODES_MAX))
def test_vnodes_are_the_upper_half_scaled(hashes, vnodes):
    reduced = vnodes_of(np.array(hashes, np.uint64), vnodes)
    assert reduced.dtype == np.uint32
    assert reduced.tolist() == [((value >> 32) * vnodes) >> 32 for value in hashes]


@pytest.mark.parametrize("vnodes", [0, -1, VNODES_MAX + 1])
def test_the_number_of_vnodes_is_checked(vnodes):
    with pytest.raises(ConfigError, match="vnodes"):
        vnodes_of(np.zeros(1, np.uint64), vnodes)


def test_vnodes_of_consecutive_integers_are_uniform():
    counts = np.bincount(vnodes_of(hash_array(pa.array(range(256_000))), 256), minlength=256)
    # 1000 in each, with a deviation of 32 if the hash is uniform.
    assert counts.min() > 850
    assert counts.max() < 1150


def test_mix64_is_the_splitmix64_finaliser_over_several_blocks():
    values = np.arange(40_000, dtype=np.uint64) * np.uint64(GOLDEN)
    expected = [mix(value) for value in values.tolist()]
    assert mix64(values) is values
    assert values.tolist() == expected


@pytest.mark.parametrize(
    "kind",
    [
        pa.map_(pa.string(), pa.int64()),
        pa.month_day_nano_interval(),
        pa.dense_union([pa.field("a", pa.int8())]),
        pa.sparse_union([pa.field("a", pa.int8())]),
        pa.list_(pa.map_(pa.string(), pa.int64())),
        pa.struct([("m", pa.map_(pa.string(), pa.int64()))]),
        pa.run_end_encoded(pa.int32(), pa.month_day_nano_interval()),
    ],
    ids=str,
)
def test_types_outside_the_contract_are_refused(kind):
    with pytest.raises(UnsupportedKeyError, match=r"column 'k'.*cannot be hashed"):
        check_key_type(kind, "k")
    with pytest.raises(UnsupportedKeyError, match="cannot be hashed"):
        check_key_type(kind)
    if not pa.types.is_run_end_encoded(kind):
        with pytest.raises(UnsupportedKeyError, match="cannot be hashed"):
            hash_array(pa.array([], kind) if not pa.types.is_union(kind) else EMPTY_UNION)


EMPTY_UNION = pa.UnionArray.from_sparse(pa.array([], pa.int8()), [pa.array([], pa.int8())])


@pytest.mark.parametrize("name", CASES)
def test_types_of_the_contract_pass(name):
    make, _, _ = CASES[name]
    check_key_type(make([None]).type, "k")
    assert hashes_of(make([None]).slice(1)) == []


@pytest.mark.slow
def test_polars_is_imported_only_for_text_and_bytes():
    code = (
        "import sys, pyarrow as pa\n"
        "from laminar.partition.hashing import hash_array\n"
        "hash_array(pa.array([1, None]))\n"
        "assert 'polars' not in sys.modules\n"
        "hash_array(pa.array(['a']))\n"
        "assert 'polars' in sys.modules\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
