"""Equal values hash equally in every Arrow type and layout."""

from datetime import date
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.partition.hashing import hash_columns
from tests.partition.hash_cases import CASES, UNITS, hashes_of
from tests.partition.hash_reference import TAG, reference_decimal


def equal(*arrays):
    first, *rest = map(hashes_of, arrays)
    return all(first == other for other in rest)


def test_integers_of_all_widths_are_equal_by_value():
    kinds = [getattr(pa, f"{sign}int{bits}")() for sign in ("", "u") for bits in (8, 16, 32, 64)]
    assert equal(*(pa.array([0, 1, 127, None], kind) for kind in kinds))


def test_an_unsigned_integer_above_int64_differs_from_a_negative_one():
    unsigned = hashes_of(pa.array([2**64 - 1, 2**63], pa.uint64()))
    assert not set(unsigned) & set(hashes_of(pa.array([-1, -(2**63)], pa.int64())))


def test_zeros_are_equal_and_so_are_all_nans():
    other_nan = np.array([0xFFF8DEADBEEF0001], np.uint64).view(np.float64)[0]
    signs = hashes_of(pa.array([0.0, -0.0, float("nan"), other_nan]))
    assert signs[0] == signs[1]
    assert signs[2] == signs[3]


def test_floats_of_all_widths_are_equal_by_value():
    values = np.array([0.5, -0.0, float("nan"), float("inf"), -65504.0])
    assert equal(*(pa.array(values.astype(f"f{width}")) for width in (2, 4, 8)))


def test_decimals_are_equal_by_value():
    values = [Decimal("1.5"), Decimal(-20), Decimal(0), None]
    kinds = [pa.decimal32(9, 1), pa.decimal64(18, 2), pa.decimal128(38, 4), pa.decimal256(76, 9)]
    assert equal(*(pa.array(values, kind) for kind in kinds))


def test_decimals_around_the_64_bit_boundary_are_equal_by_value():
    values = [Decimal(2**63 - 1), Decimal(2**63), Decimal(-(2**63) - 1), Decimal(10**19 - 1)]
    kinds = [pa.decimal128(19, 0), pa.decimal128(20, 0), pa.decimal256(60, 5)]
    assert equal(*(pa.array(values, kind) for kind in kinds))
    assert hashes_of(pa.array(values, kinds[0])) == list(map(reference_decimal, values))


def test_dates_and_timestamps_are_equal_by_instant():
    days = pa.array([date(1969, 12, 31), date(2024, 2, 29), None], pa.date32())
    stamps = [days.cast(pa.timestamp(unit)) for unit in UNITS]
    zoned = stamps[0].cast(pa.timestamp("us")).cast(pa.timestamp("us", "UTC"))
    assert equal(days, days.cast(pa.date64()), *stamps, zoned)


def test_far_instants_are_equal_although_nanoseconds_overflow():
    milliseconds = [10**16, -(10**16)]
    assert equal(
        pa.array([value // 1000 for value in milliseconds]).view(pa.timestamp("s")),
        pa.array(milliseconds).view(pa.timestamp("ms")),
    )


def test_times_and_durations_are_equal_across_units():
    assert equal(
        pa.array([5], pa.int32()).view(pa.time32("s")),
        pa.array([5_000_000], pa.int64()).view(pa.time64("us")),
    )
    assert equal(
        pa.array([-5]).view(pa.duration("s")), pa.array([-5_000_000_000]).view(pa.duration("ns"))
    )


def test_text_and_bytes_are_equal_in_all_layouts():
    text = pa.array(["", "short", "a value that no view holds inline", "é", None])
    layouts = [
        text,
        text.cast(pa.large_string()),
        text.cast(pa.string_view()),
        text.cast(pa.binary()),
        text.cast(pa.large_binary()),
        text.cast(pa.binary_view()),
        text.dictionary_encode(),
    ]
    assert equal(*layouts)
    assert equal(pa.array([b"ab"]), pa.array([b"ab"], pa.binary(2)))


def test_lists_are_equal_in_all_layouts():
    values = [[1, 2], [2, 1], None]
    kinds = [pa.list_(pa.int8()), pa.large_list(pa.uint16()), pa.list_view(pa.int64())]
    fixed = pa.list_(pa.int32(), 2)
    assert equal(*(pa.array(values, kind) for kind in [*kinds, fixed]))


def test_list_views_may_overlap_and_go_backwards():
    items = pa.array([1, 2, 3])
    views = pa.ListViewArray.from_arrays([1, 0, 1], [2, 2, 0], items)
    assert equal(views, pa.array([[2, 3], [1, 2], []]))


def test_an_extension_type_hashes_as_its_storage():
    assert equal(pa.array([b"0" * 16], pa.uuid()), pa.array([b"0" * 16], pa.binary(16)))


def test_type_families_hash_differently():
    ones = [
        pa.array([1]),
        pa.array([True]),
        pa.array([1.0]),
        pa.array([Decimal(1)]),
        pa.array([1]).view(pa.timestamp("ns")),
        pa.array([1]).view(pa.time64("ns")),
        pa.array([1]).view(pa.duration("ns")),
        pa.array(["1"]),
        pa.array([[1]]),
        pa.array([{"a": 1}]),
        pa.nulls(1),
    ]
    assert len({hashes_of(array)[0] for array in ones}) == len(ones)


def test_a_null_is_the_same_in_every_type():
    for name, (make, _, _) in CASES.items():
        assert hashes_of(make([None])) == [TAG["null"]], name


def test_data_under_nulls_does_not_affect_the_hash():
    hidden = pa.Array.from_buffers(
        pa.float64(), 3, [pa.py_buffer(b"\x02"), pa.py_buffer(np.array([np.nan, 2.0, 1e300]))]
    )
    assert equal(hidden, pa.array([None, 2.0, None]))
    indices = pa.Array.from_buffers(
        pa.int8(), 2, [pa.py_buffer(b"\x01"), pa.py_buffer(np.array([0, 99], np.int8))]
    )
    assert equal(pa.DictionaryArray.from_arrays(indices, ["a"], safe=False), pa.array(["a", None]))
    items = pa.array([1, 2, 3], pa.int32())
    offsets, sizes = (pa.py_buffer(np.array(numbers, np.int32)) for numbers in ([1, 7], [2, 9]))
    views = pa.Array.from_buffers(
        pa.list_view(pa.int32()), 2, [pa.py_buffer(b"\x01"), offsets, sizes], children=[items]
    )
    assert equal(views, pa.array([[2, 3], None]))


def test_a_null_in_a_dictionary_is_a_null():
    array = pa.DictionaryArray.from_arrays(pa.array([0, 1, None]), pa.array(["a", None]))
    assert equal(array, pa.array(["a", None, None]))


def test_only_the_used_part_of_a_large_dictionary_is_hashed():
    dictionary = pa.array([f"value {number} is long enough" for number in range(1000)])
    for values in (dictionary, dictionary.cast(pa.string_view())):
        array = pa.DictionaryArray.from_arrays(pa.array([999, None, 3]), values)
        assert equal(array, pa.array([dictionary[999].as_py(), None, dictionary[3].as_py()]))


def test_a_slice_of_run_ends_starts_and_stops_within_runs():
    array = pa.RunEndEncodedArray.from_arrays(
        pa.array([4, 5, 9], pa.int16()), pa.array(["a", None, "b"])
    )
    rows = ["a"] * 4 + [None] + ["b"] * 4
    for start in range(10):
        for stop in range(start, 10):
            assert equal(array.slice(start, stop - start), pa.array(rows[start:stop], pa.string()))


def test_nested_keys_hash_equally_in_slices_of_slices():
    kind = pa.list_(pa.struct([("a", pa.list_(pa.string_view())), ("b", pa.bool_())]))
    rows = [[{"a": ["x", None], "b": True}], None, [], [{"a": None, "b": None}, None]] * 3
    array = pa.array([None, *rows], kind).slice(1).slice(1, 10).slice(2)
    assert equal(array, pa.array(rows[3:11], kind))


TICKS = st.none() | st.integers(-(2**31), 2**31 - 1)
SAME = {
    "integers": (
        st.none() | st.integers(0, 127),
        [getattr(pa, f"{sign}int{bits}")() for sign in ("", "u") for bits in (8, 16, 32, 64)],
    ),
    "floats": (
        st.none() | st.floats(width=16) | st.sampled_from([0.0, -0.0, float("nan")]),
        [pa.float16(), pa.float32(), pa.float64()],
    ),
    "decimals": (
        st.none() | st.integers(-9999, 9999).map(lambda cents: Decimal(cents).scaleb(-2)),
        [
            pa.decimal32(9, 2),
            pa.decimal64(18, 5),
            pa.decimal128(20, 2),
            pa.decimal128(38, 30),
            pa.decimal256(76, 40),
        ],
    ),
    "text": (
        st.none() | st.text(max_size=20),
        [
            pa.string(),
            pa.large_string(),
            pa.string_view(),
            pa.binary(),
            pa.large_binary(),
            pa.binary_view(),
        ],
    ),
    "fixed bytes": (
        st.none() | st.binary(min_size=16, max_size=16),
        [pa.binary(16), pa.binary(), pa.binary_view(), pa.uuid()],
    ),
    "instants": (
        TICKS,
        [
            pa.timestamp(unit, zone)
            for unit in UNITS
            for zone in (None, "UTC", "Asia/Tokyo", "-03:00")
        ],
    ),
    "durations": (TICKS, [pa.duration(unit) for unit in UNITS]),
    "times": (
        st.none() | st.integers(0, 86_399),
        [pa.time32("s"), pa.time32("ms"), pa.time64("us"), pa.time64("ns")],
    ),
    "booleans": (st.none() | st.booleans(), [pa.bool_()]),
    "nulls": (st.none(), [pa.null(), pa.int8(), pa.string(), pa.list_(pa.int8())]),
}


def encoded(values, kind, wrapping):
    """``values`` as ``kind``, seconds as its ticks, and perhaps wrapped."""
    if pa.types.is_temporal(kind):
        steps = 10**9 // UNITS[kind.unit]
        ticks_of = [None if value is None else value * steps for value in values]
        array = pa.array(ticks_of, pa.int32() if kind.bit_width == 32 else pa.int64()).view(kind)
    elif pa.types.is_binary(kind) or "binary" in str(kind):
        array = pa.array([v.encode() if isinstance(v, str) else v for v in values], kind)
    else:
        array = pa.array(values, kind)
    count = len(values)
    if wrapping == "dictionary":
        return pa.DictionaryArray.from_arrays(pa.array(range(count), pa.int32()), array)
    if wrapping == "dictionary of nulls in its indices":
        indices = [None if value is None else row for row, value in enumerate(values)]
        return pa.DictionaryArray.from_arrays(pa.array(indices, pa.uint16()), array)
    if wrapping == "runs":
        ends = pa.array(range(1, count + 1), pa.int32())
        return pa.RunEndEncodedArray.from_arrays(ends, array)
    if wrapping == "extension":
        return pa.ExtensionArray.from_storage(pa.opaque(array.type, "t", "v"), array)
    if wrapping == "slice":
        return pa.concat_arrays([array, array, array]).slice(count, count)
    return array


WRAPPINGS = [
    "plain",
    "dictionary",
    "dictionary of nulls in its indices",
    "runs",
    "extension",
    "slice",
]


@pytest.mark.parametrize("name", SAME)
@given(data=st.data())
@pytest.mark.slow
def test_equal_values_hash_equally_in_any_two_encodings(name, data):
    values, kinds = SAME[name]
    rows = data.draw(st.lists(values, max_size=12))
    one, other = (
        encoded(rows, data.draw(st.sampled_from(kinds)), data.draw(st.sampled_from(WRAPPINGS)))
        for _ in range(2)
    )
    assert equal(one, other)
    both = [hash_columns([one, other]), hash_columns([other, one])]
    assert both[0].tolist() == both[1].tolist()
