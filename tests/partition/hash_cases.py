"""For every key type: an array constructor, a strategy for values and the reference hash."""

from decimal import Context, Decimal

import numpy as np
import pyarrow as pa
from hypothesis import strategies as st

from laminar.partition.hashing import hash_array
from tests.partition.hash_reference import (
    nullable,
    reference_boolean,
    reference_bytes,
    reference_decimal,
    reference_float,
    reference_integer,
    reference_list,
    reference_nanoseconds,
    reference_struct,
)


def hashes_of(array):
    hashes = hash_array(array)
    assert hashes.dtype == np.uint64
    assert len(hashes) == len(array)
    return hashes.tolist()


UNITS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
DAY = 86_400 * 10**9


def plain(kind):
    return lambda values: pa.array(values, kind)


def ticks(kind):
    storage = pa.int32() if kind.bit_width == 32 else pa.int64()
    return lambda values: pa.array(values, storage).view(kind)


def run_ends(values):
    return pa.RunEndEncodedArray.from_arrays(
        pa.array(range(1, len(values) + 1), pa.int32()), pa.array(values, pa.int16())
    )


def integers(bits, signed):
    low, high = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if signed else (0, 2**bits - 1)
    return st.integers(low, high)


def decimals(digits, scale):
    most = 10**digits - 1
    return st.integers(-most, most).map(lambda unscaled: Decimal(unscaled).scaleb(-scale, WIDE))


WIDE = Context(prec=80)
SIGNED_64 = integers(64, signed=True)

CASES = {}
for bits in (8, 16, 32, 64):
    for signed in (True, False):
        kind = getattr(pa, f"{'' if signed else 'u'}int{bits}")()
        CASES[str(kind)] = (plain(kind), integers(bits, signed), reference_integer)
for bits in (16, 32, 64):
    kind = getattr(pa, f"float{bits}")()
    CASES[f"float{bits}"] = (plain(kind), st.floats(width=bits), reference_float)
for kind in (
    pa.decimal32(9, 3),
    pa.decimal64(18, 0),
    pa.decimal64(15, 2),
    pa.decimal128(18, 6),
    pa.decimal128(19, 0),
    pa.decimal128(38, 9),
    pa.decimal128(20, -3),
    pa.decimal256(76, 38),
    pa.decimal256(76, 0),
):
    CASES[str(kind)] = (plain(kind), decimals(kind.precision, kind.scale), reference_decimal)
for unit, nanoseconds in UNITS.items():
    for kind in (pa.timestamp(unit), pa.timestamp(unit, "Europe/Zurich"), pa.duration(unit)):
        family = "duration" if pa.types.is_duration(kind) else "instant"
        CASES[str(kind)] = (
            ticks(kind),
            SIGNED_64,
            lambda value, n=nanoseconds, f=family: reference_nanoseconds(f)(value * n),
        )
    kind = (pa.time32 if unit in ("s", "ms") else pa.time64)(unit)
    CASES[str(kind)] = (
        ticks(kind),
        st.integers(0, DAY // nanoseconds - 1),
        lambda value, n=nanoseconds: reference_nanoseconds("time")(value * n),
    )
CASES["date32"] = (
    ticks(pa.date32()),
    integers(32, signed=True),
    lambda days: reference_nanoseconds("instant")(days * DAY),
)
CASES["date64"] = (
    ticks(pa.date64()),
    SIGNED_64,
    lambda milliseconds: reference_nanoseconds("instant")(milliseconds * 10**6),
)
for kind in (pa.string(), pa.large_string(), pa.string_view()):
    CASES[str(kind)] = (plain(kind), st.text(max_size=40), reference_bytes)
for kind in (pa.binary(), pa.large_binary(), pa.binary_view()):
    CASES[str(kind)] = (plain(kind), st.binary(max_size=40), reference_bytes)
CASES["fixed_size_binary"] = (
    plain(pa.binary(5)),
    st.binary(min_size=5, max_size=5),
    reference_bytes,
)
CASES["fixed_size_binary[0]"] = (plain(pa.binary(0)), st.just(b""), reference_bytes)
CASES["uuid"] = (plain(pa.uuid()), st.binary(min_size=16, max_size=16), reference_bytes)
CASES["bool"] = (plain(pa.bool_()), st.booleans(), reference_boolean)
CASES["null"] = (plain(pa.null()), st.none(), reference_bytes)
for values in (pa.string(), pa.string_view()):
    for index in (pa.int8(), pa.uint8(), pa.uint64()):
        kind = pa.dictionary(index, values)
        CASES[str(kind)] = (
            lambda items, k=kind: (
                pa.array(items, k.value_type).dictionary_encode().cast(k)
                if k.value_type == pa.string()
                else pa.DictionaryArray.from_arrays(
                    pa.array(range(len(items)), k.index_type), pa.array(items, k.value_type)
                )
            ),
            st.text(max_size=20),
            reference_bytes,
        )
CASES["run_end_encoded"] = (run_ends, integers(16, signed=True), reference_integer)
ITEMS = st.lists(st.none() | integers(16, signed=True), max_size=4)
for kind in (
    pa.list_(pa.int16()),
    pa.large_list(pa.int64()),
    pa.list_view(pa.int32()),
    pa.large_list_view(pa.int16()),
):
    CASES[str(kind)] = (
        plain(kind),
        ITEMS,
        lambda items: reference_list(*map(nullable(reference_integer), items)),
    )
CASES["fixed_size_list"] = (
    plain(pa.list_(pa.int16(), 2)),
    st.lists(integers(16, signed=True), min_size=2, max_size=2),
    lambda items: reference_list(*map(reference_integer, items)),
)
CASES["struct"] = (
    plain(pa.struct([("number", pa.int16()), ("text", pa.string())])),
    st.fixed_dictionaries(
        {"number": st.none() | integers(16, signed=True), "text": st.none() | st.text(max_size=9)}
    ),
    lambda row: reference_struct(
        nullable(reference_integer)(row["number"]), nullable(reference_bytes)(row["text"])
    ),
)
CASES["struct<>"] = (plain(pa.struct([])), st.just({}), lambda row: reference_struct())
