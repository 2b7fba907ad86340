"""Generates Parquet files with unusual statistics, and queries that statistics could mislead."""

import datetime
import struct
from decimal import Decimal
from itertools import zip_longest

import duckdb
import pyarrow as pa

from laminar.io.dialects import thrift
from laminar.io.read.parquet.footer import with_trailer
from laminar.support.varint import decode_varint, encode_varint
from tests.query.workers import rows_of, run

GROUP_ROWS = 2048
"""DuckDB writes no smaller row group."""
PAGE_ROWS = 512
GROUPS = 4

LONG_TEXT = "Traceback " * 500
DAY = datetime.date(2026, 1, 1)
MOMENT = datetime.datetime.fromisoformat("2026-01-01T12:00")
VALUES = {
    "i": (pa.int64(), [-(2**63) + 1, -1, 0, 7, 8, 2**40]),
    "tiny": (pa.int8(), [-127, -1, 0, 1, 127]),
    "n": (pa.int32(), [-5, 0, 1, 2, 2**31 - 1]),
    "u": (pa.uint32(), [0, 1, 2**31, 2**32 - 1]),
    "price": (pa.decimal128(9, 2), list(map(Decimal, ["-2.5", "-0.01", "0", "1.28", "2.56"]))),
    "wide": (pa.decimal128(30, 2), list(map(Decimal, ["-1e25", "-0.01", "0", "1.28", "1e25"]))),
    "s": (pa.string(), ["", "Time", "Timeout", LONG_TEXT, LONG_TEXT + "!", "z" * 99, "é" * 70]),
    "d": (pa.date32(), [DAY + datetime.timedelta(days) for days in (-40_000, 0, 1, 9)]),
    "ts": (pa.timestamp("us"), [MOMENT + datetime.timedelta(0, 0, micro) for micro in (0, 1, 999)]),
    "b": (pa.bool_(), [False, True]),
    "f": (pa.float64(), [float("-inf"), -0.0, 0.0, 1.5, float("nan"), -float("nan")]),
}
"""Each column has few values, so that row groups and pages often have only one or two."""


def generate_rows(rng):
    """Most pages of a column have its usual value, or their row group's, with a few exceptions."""
    columns = {"id": pa.array(range(GROUPS * GROUP_ROWS))}
    for name, (kind, values) in VALUES.items():
        choices = [*values, None]
        usual, cells = rng.choice(values), []
        for _ in range(GROUPS):
            main = usual if rng.random() < 0.6 else rng.choice(choices)
            group = [main] * GROUP_ROWS
            for _ in range(rng.choice([0, 0, 1, 3])):
                start = rng.randrange(0, GROUP_ROWS, PAGE_ROWS)
                length = rng.choice([1, PAGE_ROWS])
                group[start : start + length] = [rng.choice(choices)] * length
            cells += group
        columns[name] = pa.array(cells, kind)
    return pa.table(columns)


# -- footers -------------------------------------------------------------------------------------

OLD_MAX, OLD_MIN, NULL_COUNT, MAX, MIN, IS_MAX_EXACT, IS_MIN_EXACT = 1, 2, 3, 5, 6, 7, 8
FALSE, BINARY, LIST, STRUCT = 2, 8, 9, 12
CHUNKS, METADATA, STATISTICS = 1, 3, 12


def _sized(value):
    return BINARY, encode_varint(len(value)) + value


def _unsized(field):
    return field[1][decode_varint(field[1], 0)[1] :]


def _loosen(statistics, name):
    """Replace the bounds with ones that no row has, as the format allows."""
    if MIN not in statistics or MAX not in statistics:
        return
    low, high = _unsized(statistics[MIN]), _unsized(statistics[MAX])
    if name == "s":  # the first byte may be a part of a character
        low, high = low[:1], bytes([high[0] + 1]) if high else b"a"
    elif name in ("id", "ts"):
        low = struct.pack("<q", struct.unpack("<q", low)[0] - 5000)
        high = struct.pack("<q", struct.unpack("<q", high)[0] + 5000)
    else:
        return
    statistics.pop(OLD_MIN, None)
    statistics.pop(OLD_MAX, None)
    statistics |= {MIN: _sized(low), MAX: _sized(high)}
    statistics |= dict.fromkeys((IS_MIN_EXACT, IS_MAX_EXACT), (FALSE, b""))


def _weaken(metadata, name, rng):
    """Remove or loosen a part of the statistics of one column chunk."""
    if STATISTICS not in metadata or rng.random() < 0.4:
        return
    statistics = thrift.decode(metadata[STATISTICS][1])
    lower, upper = (MIN, OLD_MIN, IS_MIN_EXACT), (MAX, OLD_MAX, IS_MAX_EXACT)
    removed = rng.choice([lower, upper, (*lower, *upper), (NULL_COUNT,), (NULL_COUNT,), (), None])
    if removed is None:
        del metadata[STATISTICS]
        return
    for field in removed:
        statistics.pop(field, None)
    if not removed:
        _loosen(statistics, name)
    metadata[STATISTICS] = STRUCT, thrift.encode([statistics])


def weaken_statistics(path, rng):
    """Rewrite a file's footer. What it still states is true."""
    content = path.read_bytes()
    start = -8 - struct.unpack("<i", content[-8:-4])[0]
    fields, encoded_groups = thrift.row_groups(content[start:-8])
    groups = []
    for group in map(thrift.decode, encoded_groups):
        encoded = group[CHUNKS][1]
        at, chunks = 1, []  # a list of fewer than 15 elements has a header of one byte
        for name in "id", *VALUES:
            chunk, at = thrift.decode_at(encoded, at)
            metadata = thrift.decode(chunk[METADATA][1])
            _weaken(metadata, name, rng)
            chunks.append(chunk | {METADATA: (STRUCT, thrift.encode([metadata]))})
        groups.append(
            thrift.encode([group | {CHUNKS: (LIST, encoded[:1] + thrift.encode(chunks))}])
        )
    footer = thrift.with_row_groups(fields, groups, thrift.integer(fields, 3))
    path.write_bytes(content[:start] + with_trailer(footer))


# -- queries -------------------------------------------------------------------------------------


def _literal(value):
    if isinstance(value, str):
        return f"'{value}'"
    if isinstance(value, datetime.date):
        return f"{'timestamp' if isinstance(value, datetime.datetime) else 'date'} '{value}'"
    if isinstance(value, float):
        return f"'{value}'::double"
    if isinstance(value, Decimal):
        return f"'{value:f}'::decimal({30 if abs(value) > 9 else 9}, 2)"
    return str(value)


def condition(rng, name):
    one, other = (_literal(rng.choice(VALUES[name][1])) for _ in range(2))
    forms = [f"{name} {sign} {one}" for sign in ("=", "=", "<", "<=", ">", ">=", "<>")]
    forms += [f"{name} is null", f"{name} is not null", f"{name} is distinct from {one}"]
    forms += [f"{name} in ({one}, {other})", f"{name} not in ({one}, {other})"]
    forms += [f"({name} = {one} or {name} is null)", f"{name} between {one} and {other}"]
    forms += [f"({name} = {one} or id < 9)", f"{name} is not distinct from null"]
    if name == "s":
        patterns = ("T%", "Time_ut", "Tra%!", "é%", "%out", "zz%", "Time")
        forms += [f"s {verb} '{rng.choice(patterns)}'" for verb in ("like", "not like")] * 2
        forms.append("s ilike 't%'")
    return rng.choice(forms)


def _queries(rng):
    filters = [condition(rng, name) for name in VALUES for _ in range(3)]
    yield " union all ".join(
        f"select $${text[:60]}$$, count(*), sum(id) from t where {text}" for text in filters
    )
    yield f"select id, {', '.join(VALUES)} from t where id % {PAGE_ROWS // 2} = 0"
    yield (
        "select count(*), "
        + ", ".join(f"min({it}), max({it}), count({it})" for it in VALUES)
        + " from t"
    )
    for name in rng.sample(list(VALUES), 3):
        order = f"{name} {rng.choice(['asc', 'desc'])} nulls {rng.choice(['first', 'last'])}"
        keys = f"select distinct {name} from t where id = {rng.randrange(GROUPS * GROUP_ROWS)}"
        equal = rng.choice(["=", "is not distinct from"])
        yield f"select * from t order by {order}, id limit 3"
        yield f"select {rng.choice(['min', 'max'])}({name}) from t"
        yield f"select count(*), sum(id) from t join ({keys}) k on t.{name} {equal} k.{name}"
        yield f"select count(*), sum(id) from t where {name} {rng.choice('<=>')} ({keys})"
    limited = f"select * from t where {rng.choice(filters)} limit {GROUP_ROWS + 1}"
    yield f"select count(*) from ({limited})"
    for text in rng.sample(filters, 3):  # one task runs this, without a serialized plan
        step = f"select c + 1, id from r, t where c = 0 and {text}"
        yield (
            f"with recursive r(c, k) as (select 0, 0::bigint union all {step}) "
            "select count(*), sum(k) from r"
        )


def _without_nan(row):
    return [value if value == value else "NaN" for value in row]


def differences(rows, folder, rng):
    """Yield the queries for which the files in ``folder`` and ``rows`` give different results."""
    with duckdb.connect() as connection:
        connection.from_arrow(rows).create("t")

        def compare(text, where=None):
            oracle = text if where is None else f"{text} where {where}"
            expected = rows_of(connection.sql(oracle).to_arrow_table(), ordered=False)
            found = rows_of(run(text, {"t": folder}, workers=1, where=where).table, ordered=False)
            for ours, theirs in zip_longest(found, expected, fillvalue=()):
                if _without_nan(ours) != _without_nan(theirs):
                    yield f"{oracle[:200]}: {str(ours)[:200]} instead of {str(theirs)[:200]}"

        for text in _queries(rng):
            yield from compare(text)
        for name in rng.sample(list(VALUES), 3):
            yield from compare("select count(*), sum(id) from t", condition(rng, name))
