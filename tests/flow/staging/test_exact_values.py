"""Invariant: a value reaches a column of an existing table exactly, or its row is rejected."""

import random
import struct
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import OutputError
from tests.flow.staging.targets import POSTGRES, needs_postgres, on

DAY, ID = datetime.fromisoformat("2025-01-02"), uuid.UUID(int=7)
NOON = DAY.replace(hour=12)
INSTANT = NOON.replace(tzinfo=UTC)
REJECTED = object()


def in_zone(text, zone):
    return pa.scalar(datetime.fromisoformat(text), pa.timestamp("us", zone))


IN_POSTGRES = [
    # The column's type, a value, and what the column then has.
    ("date", DAY, DAY.date()),
    ("date", NOON, REJECTED),
    ("date", "2025-01-02T12:00", REJECTED),
    ("date", "01/02/2025", REJECTED),
    ("date", 20250102, REJECTED),
    ("date", in_zone("2025-01-02T00:00+09:00", "Asia/Tokyo"), DAY.date()),
    ("nested_domain", NOON, REJECTED),
    ("nested_domain[]", [NOON], REJECTED),
    ("time", NOON, REJECTED),
    ("time(0)", time(1, 2, 3, 4), REJECTED),
    ("time", "01:02", time(1, 2)),
    ("timetz", time(1, 2), time(1, 2, tzinfo=UTC)),
    ("timestamp", "2025-01-02T14:00+02:00", NOON),
    ("timetz", "01:02", time(1, 2, tzinfo=UTC)),
    ("timetz(0)", "01:02:03.4Z", REJECTED),
    ("interval day", "1 day 5 hours", REJECTED),
    ("interval", "1 day 5 hours", timedelta(hours=29)),
    ("timestamp", "now", REJECTED),
    ("timestamp", "2025-01-02 12:00:00.0000001", REJECTED),
    ("timestamp(3)", NOON.replace(microsecond=1000), NOON.replace(microsecond=1000)),
    ("timestamp(3)", NOON.replace(microsecond=1001), REJECTED),
    ("timestamp", in_zone("9999-12-31T23:00Z", "Asia/Tokyo"), DAY.replace(9999, 12, 31, 23)),
    ("timestamptz", NOON, INSTANT),
    ("timestamptz(0)", "2025-01-02 12:00", INSTANT),
    ("timestamptz", DAY.date(), DAY.replace(tzinfo=UTC)),
    ("timestamptz[]", [NOON, None], [INSTANT, None]),
    ("interval", 5, REJECTED),
    ("interval", timedelta(-40_000, 1, 1), timedelta(-40_000, 1, 1)),
    ("interval(0)", timedelta(microseconds=1), REJECTED),
    ("interval day", timedelta(days=2), timedelta(days=2)),
    ("interval day", timedelta(hours=2), REJECTED),
    ("interval day to hour", timedelta(hours=26), timedelta(hours=26)),
    ("interval month", timedelta(days=31), REJECTED),
    ("interval[]", [timedelta(seconds=-1)], [timedelta(seconds=-1)]),
    ("int", True, 1),
    ("int", "5.0", 5),
    ("int", "007", REJECTED),
    ("int[]", [[1.0, None], [2.0, 3.0]], [[1, None], [2, 3]]),
    ("int[]", pa.scalar([], pa.list_(pa.int8())), []),
    ("real[]", [16_777_217], REJECTED),
    ("real", 0.1, 0.1),
    ("real", "0.123456789", REJECTED),
    ("float8", pa.scalar(0.1, pa.float32()), 0.10000000149011612),
    ("float8", Decimal("0.1"), 0.1),
    ("float8", Decimal("0.12345678901234567890"), REJECTED),
    ("numeric(10, 2)", 0.126, Decimal("0.13")),
    ("numeric", "1e3", Decimal(1000)),
    ("numeric", "007", REJECTED),
    ("varchar(2)", "éé", "éé"),
    ("varchar(2)", "ab ", REJECTED),
    ("varchar(2)[]", ["ab "], REJECTED),
    ("name", "é" * 32, REJECTED),
    ("uuid", pa.scalar(ID.bytes, pa.binary(16)), ID),
    ("bytea", pa.scalar(ID.bytes, pa.uuid()), ID.bytes),
    ("bytea[]", [b'\\"\0'], [b'\\"\0']),
    ("jsonb[]", [{"a": '"'}], [{"a": '"'}]),
]
IN_SQLITE = [
    ("TEXT", 0.1 + 0.2, "0.30000000000000004"),
    ("TEXT", pa.scalar(2**64 - 1, pa.uint64()), str(2**64 - 1)),
    ("INTEGER", "5", 5),
    ("INTEGER", "007", REJECTED),
    ("INTEGER", str(2**63 + 1), REJECTED),
    ("NUMERIC", "1.10", 1.1),
    ("STRING", "1.10", REJECTED),
    ("STRING", "ada", "ada"),
    ("UUID", "12345678901234567890123456789e12", REJECTED),
    ("JSON", " 1", REJECTED),
    ("DATE", "2025-01-02", "2025-01-02"),
    ("DECIMAL(30, 2)", Decimal("1234567890123456789.00"), 1234567890123456789),
    ("DECIMAL(30, 2)", Decimal("1234567890123456789.01"), REJECTED),
    ("REAL", timedelta(microseconds=2**53 + 1), REJECTED),
    ("", "007", "007"),
]


def rejected_keys(folder):
    return set(pq.read_table(folder)["k"].to_pylist()) if folder.exists() else set()


@pytest.mark.parametrize(
    ("target", "cases"),
    [("sqlite", IN_SQLITE), pytest.param("postgres", IN_POSTGRES, marks=needs_postgres)],
    indirect=["target"],
)
@pytest.mark.parametrize("key", [None, "k"])
def test_a_value_is_converted_exactly_or_rejected(target, staging, tmp_path, cases, key):
    if target.kind == "postgres":
        target.set("TimeZone = 'Asia/Tokyo'")
        target.execute("CREATE DOMAIN day AS date; CREATE DOMAIN nested_domain AS day")
    columns = ", ".join(f"c{number} {case[0]}" for number, case in enumerate(cases))
    target.execute(f"CREATE TABLE t (k INT PRIMARY KEY, {columns})")
    staging = staging(key=key, rejected=tmp_path / "aside")
    for number, (_, value, _) in enumerate(cases):
        scalar = value if isinstance(value, pa.Scalar) else pa.scalar(value)
        values = pa.array([scalar, None], scalar.type)
        staging.checkpoint(pa.record_batch({"k": [number, -1 - number], f"c{number}": values}))
    staging.commit()
    found = {row[0]: row[row[0] + 1] for row in target.rows() if row[0] >= 0}
    assert len(target.rows()) == len(found) + len(cases)
    aside = [pq.read_table(file)["k"][0].as_py() for file in (tmp_path / "aside").iterdir()]
    found |= dict.fromkeys(aside, REJECTED)
    assert [(*case[:2], found[number]) for number, case in enumerate(cases)] == cases


def as_float32(number):
    return struct.unpack("f", struct.pack("f", number))[0]


@pytest.mark.parametrize(
    ("target", "declared", "read", "fits"),
    [
        ("sqlite", "REAL", "v", lambda number: float(number) == number),
        ("sqlite", "INTEGER", "v", lambda _: True),
        *(
            pytest.param("postgres", *case, marks=needs_postgres)
            for case in [
                ("smallint", "v", lambda number: number % 1 == 0 and -(2**15) <= number < 2**15),
                ("bigint", "v", lambda number: number % 1 == 0),
                ("real", "v::float8", lambda number: as_float32(number) == number),
                ("float8", "v", lambda number: float(number) == number),
            ]
        ),
    ],
    indirect=["target"],
)
@pytest.mark.parametrize("kind", [pa.int64(), pa.float64(), pa.decimal128(30, 2)], ids=str)
def test_generated_numbers_are_rejected_only_if_they_do_not_fit(
    target, staging, tmp_path, declared, read, fits, kind
):
    rng = random.Random(declared)
    integers = [rng.choice([-1, 1]) * 2 ** rng.randrange(63) + rng.randrange(2) for _ in range(80)]
    # A decimal that a float prints as counts as that float, so these stay small.
    quarters = [Decimal(rng.randrange(-(2**18), 2**18)) / 4 for _ in range(80)]
    numbers = {
        pa.int64(): integers,
        pa.float64(): [*map(float, integers), *map(float, quarters)],
    }.get(kind, quarters)
    target.execute(f"CREATE TABLE t (k INT PRIMARY KEY, v {declared})")
    staging = staging(key="k", rejected=tmp_path / "aside")
    staging.write(k=range(len(numbers)), v=pa.array(numbers, kind))
    expected = {key: number for key, number in enumerate(numbers) if fits(number)}
    assert dict(target.execute(f"SELECT k, {read} FROM t")) == expected
    assert rejected_keys(tmp_path / "aside") == set(range(len(numbers))) - set(expected)


@on(POSTGRES)
@pytest.mark.parametrize(
    ("declared", "fitting", "finer"),
    [
        ("date", DAY, NOON),
        ("timestamp(0)", NOON, NOON.replace(microsecond=1)),
        ("numeric(9, 1)", Decimal("0.20"), Decimal("0.21")),
        ("numeric(9, 1)", 0.2, 0.21),
        ("float8", 2**53, 2**53 + 1),
    ],
)
@pytest.mark.parametrize("options", [{"key": "v"}, {"key": "k", "version": "v"}])
def test_a_key_or_version_is_never_rounded(target, staging, declared, fitting, finer, options):
    target.execute(f"CREATE TABLE t (k int UNIQUE, v {declared} UNIQUE)")
    staging = staging(**options)
    staging.write(k=[1], v=[fitting])
    with pytest.raises(OutputError, match=r"rejects the row .* column 'v'"):
        staging.write(k=[2], v=[finer])
    wider = "timestamp" if isinstance(finer, date) else "numeric"
    target.execute(f"ALTER TABLE t ALTER v TYPE {wider}")
    staging.commit()
    assert [row[0] for row in target.rows()] == [1, 2]


@on("delta")
@pytest.mark.parametrize(
    ("kind", "fitting", "other"),
    [
        (pa.float32(), 2**40, 2**40 + 1),
        (pa.float32(), 0.1, 0.1 + 0.2),
        (pa.int64(), 1e18, 0.5),
        (pa.int8(), Decimal("5.0"), Decimal("5.5")),
        (pa.decimal128(5, 1), 0.5, 0.25),
        (pa.date32(), "2025-01-02", "2025-01-02 12:00"),
    ],
)
def test_delta_takes_a_value_only_if_it_fits(target, staging, tmp_path, kind, fitting, other):
    deltalake.DeltaTable.create(target.path, pa.schema({"k": pa.int64(), "v": kind}))
    staging(key="k", rejected=tmp_path / "aside").write(k=[1, 2], v=[fitting, other])
    assert target.rows() == [(1, pa.scalar(fitting).cast(kind, safe=False).as_py())]
    assert rejected_keys(tmp_path / "aside") == {2}


@on("sqlite")
def test_a_strict_table_keeps_text_in_a_column_of_any_type(target, staging):
    target.execute("CREATE TABLE t (k ANY PRIMARY KEY) STRICT")
    staging(key="k").write(k=["007", "7"])
    assert target.rows() == [("007",), ("7",)]


@on("sqlite")
def test_a_decimal_is_a_version_in_a_numeric_column(target, staging):
    target.execute("CREATE TABLE t (k INT PRIMARY KEY, v DECIMAL(20, 1))")
    staging = staging(key="k", version="v")
    for version in ("10.5", "9.5"):
        staging.write(k=[1], v=pa.array([Decimal(version)], pa.decimal128(20, 1)))
    assert target.rows() == [(1, 10.5)]


@on(POSTGRES)
def test_infinite_times_and_large_amounts_fit(target, staging):
    target.execute("CREATE TABLE t (day date, at timestamptz, amount money)")
    times = ["-infinity", "2025-01-02", None, "Infinity"]
    staging().write(day=times, at=times, amount=[1e10, 0.5, None, 1.0])
    query = "SELECT day::text, (at AT TIME ZONE 'UTC')::text, amount::numeric FROM t ORDER BY t.day"
    assert target.execute(query) == [
        ("-infinity", "-infinity", 10**10),
        ("2025-01-02", "2025-01-02 00:00:00", Decimal("0.5")),
        ("infinity", "infinity", 1),
        (None, None, None),
    ]
