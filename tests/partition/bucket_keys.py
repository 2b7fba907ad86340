"""Seeded key columns of every type that Spark or Iceberg buckets by, with extremes and nulls."""

import math
import random
from decimal import Decimal

import numpy as np
import pyarrow as pa

ROWS = 200
DAYS = (-719_162, 2_932_896)
"""The years 1 to 9999."""


def key_columns():
    rng = random.Random(0)

    def column(kind, draw, *fixed):
        return pa.array([None, *fixed, *(draw() for _ in range(ROWS - 1 - len(fixed)))], kind)

    def between(kind, low, high):
        return column(kind, lambda: rng.randint(low, high), low, high, 0)

    def decimal(digits, scale):
        top = 10**digits - 1
        edges = [s * 2**bits - d for bits in range(7, 127, 8) for s in (1, -1) for d in (0, 1)]
        fixed = [Decimal(f"{n}e-{scale}") for n in (0, -1, top, -top, *edges) if abs(n) <= top]
        kind = pa.decimal128(digits, scale)
        return column(kind, lambda: Decimal(f"{rng.randint(-top, top)}e-{scale}"), *fixed)

    def text():
        return "".join(rng.choices("az\0é語🙂", k=rng.randrange(12)))

    def texts():
        return [rng.choice([None, text()]) for _ in range(rng.randrange(5))]

    integers = [f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)]
    floats = (0.0, -0.0, math.nan, -math.nan, math.inf, -math.inf)
    struct = pa.struct({"n": pa.int32(), "texts": pa.list_(pa.string())})
    return {
        **{name: between(name, np.iinfo(name).min, np.iinfo(name).max) for name in integers},
        **{f"decimal{digits}": decimal(digits, 2) for digits in (9, 18, 19, 38)},
        **{name: column(name, rng.gauss, *floats) for name in ("float", "double")},
        "bool": column(pa.bool_(), lambda: rng.random() < 0.5),
        "date": between(pa.date32(), *DAYS),
        "time": between(pa.time64("us"), 0, 86_400 * 10**6 - 1),
        "instant": between(pa.timestamp("us", "UTC"), *(day * 86_400 * 10**6 for day in DAYS)),
        "local": between(pa.timestamp("ms"), *(day * 86_400_000 for day in DAYS)),
        "duration": between(pa.duration("ms"), -(10**12), 10**12),
        "string": column(pa.string(), text, "", "x" * 10_001),
        "binary": column(pa.binary(), lambda: rng.randbytes(rng.randrange(20))),
        "fixed": column(pa.binary(7), lambda: rng.randbytes(7)),
        "list": column(pa.list_(pa.string()), texts),
        "struct": column(struct, lambda: {"n": rng.choice([None, 1, -7]), "texts": texts()}),
    }
