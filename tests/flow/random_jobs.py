"""Seeded random jobs, each with its input and the SQL that gives its result."""

import random
import re
from datetime import date
from decimal import Decimal

import duckdb
import pyarrow as pa

from laminar import flow

NAN = float("nan")
TEXTS = ["", "a", "a\0", "ä" * 20, None]
KEYS = [
    pa.array([0, 1, 2, 3]),
    pa.array([-(2**63), 0, 2**63 - 1, None]),
    pa.array([0, 255, None], pa.uint8()),
    pa.array([0.0, -0.0, NAN, -NAN, 1.5, None]),
    pa.array([0.0, -0.0, float("inf")], pa.float32()),
    pa.array(TEXTS),
    pa.array(TEXTS, pa.string_view()),
    pa.array(TEXTS).dictionary_encode(),
    pa.array([b"", b"\xff", None]),
    pa.array([True, False, None]),
    pa.array([Decimal("1.50"), Decimal("-1.5"), None]),
    pa.array([date(1969, 1, 1), date(2024, 2, 29), None]),
    pa.array([[0.0], [-0.0], [], [1.0, 2.0], None]),
    pa.array([{"x": 0.0}, {"x": -0.0}, {"x": 1.0}]),
]
AGGREGATES = {
    "count": "count(v)",
    "count_distinct": "count(distinct v)",
    "sum": "sum(v)::bigint",
    "mean": "sum(v)::double / count(v)",
    "min": "min(v)",
    "max": "max(v)",
    "first": "arg_min(v, ts)",
    "last": "arg_max(v, ts)",
}
JOINS = ["join", "interval", "asof"]
SHAPES = ["running", "at_end", "tumbling", "hopping", "session", "unique", *JOINS]
ROWS = 90


class RandomJob:
    """``sink(name)`` makes a sink, ``wrap`` decorates each source, and ``read`` reads it."""

    def __init__(self, seed, sink=flow.parquet, wrap=lambda source: source, read=flow.read):
        self.rng = rng = random.Random(seed)
        self.shape = shape = SHAPES[seed % len(SHAPES)]
        self.splits = rng.randint(1, 3)
        self.sinks = {name: sink(name) for name in ("out", "late_a", "late_b")}
        self._late_sinks = []
        self.arrived_at = {}
        """By id, the watermark when a row was sent. A late version applies from there on."""
        self._by = rng.choice([["k"], ["k"], ["k", "j"]])
        self._key = ", ".join(self._by)
        self._unit = rng.choice(["s", "ms", "us", "ns"])
        disorder, keys = rng.choice([0, 5, 40]), rng.choice(KEYS)
        # Which rows are late depends on the interleaving, so the oracle subtracts the late sinks.
        self._lossy = shape in ("tumbling", "session", "interval", "asof") and rng.random() < 0.4
        self.tables = {"a": self._table(keys, disorder, 0), "b": self._table(keys, disorder, 1)}
        self.batches = {name: self._cut(table) for name, table in self.tables.items()}
        self.sources = {name: wrap(_source(it)) for name, it in self.batches.items()}
        a, b = (
            read(source).event_time("ts", lateness=0 if self._lossy else disorder)
            for source in self.sources.values()
        )
        stream, self.query = self._join(a, b) if shape in JOINS else self._reduce(a.union(b))
        if stream.time and shape != "unique" and rng.random() < 0.4:
            bucket = _bucket(f'"{stream.time}"', 25)
            self.query = f"select k, {bucket}, count(*) from ({self.query}) group by all"
            stream = stream.key_by("k").window(25).aggregate(n="count")
        self.job = stream.write(self.sinks["out"])

    @property
    def needs_arrival_times(self):
        """Whether the oracle depends on ``arrived_at``, which only a single process can record."""
        return self._lossy and self.shape == "asof"

    def check(self, output):
        """Compare with DuckDB; ``output(name)`` is a sink's table. Returns the late count."""
        late = [row["id"] for name in self._late_sinks for row in output(name).to_pylist()]
        with duckdb.connect(config={"threads": 1}) as database:
            for name, table in self.tables.items():
                database.from_arrow(table).create(name)
                if (name, self.shape) == ("b", "asof"):
                    database.execute("alter table b add since bigint")
                    for number in late:
                        since = self.arrived_at.get(number, 2**63 - 1)
                        database.execute("update b set since = ? where id = ?", [since, number])
                    continue
                database.execute(f"delete from {name} where list_contains(?::int[], id)", [late])
            expected = database.execute(self.query).fetchall()
            found = output("out")
            found = database.from_arrow(found).fetchall() if found.num_rows else []
        assert _sorted(found) == _sorted(expected), self.query
        assert len(late) == len(set(late))
        return len(late)

    def _table(self, keys, disorder, parity):
        rng = self.rng
        # Unique times make first, last and as-of deterministic; the sides of a join share some.
        offset = 0 if self.shape in JOINS else parity
        times = sorted(
            rng.sample(range(offset - 100, 200, 2), ROWS),
            key=lambda time: time + rng.uniform(0, disorder),
        )
        if self._lossy:
            times[rng.randrange(ROWS)] = None
        return pa.table(
            {
                "k": pa.concat_arrays([keys.slice(rng.randrange(len(keys)), 1) for _ in times]),
                "j": [rng.choice([0, 10**12, 10**12, None]) for _ in times],
                "id": range(parity * ROWS, (parity + 1) * ROWS),
                "v": [rng.choice([None, *range(-3, 6)]) for _ in times],
                "ts": pa.array(times, pa.timestamp("s")).cast(pa.timestamp(self._unit)),
            }
        )

    def _cut(self, table):
        cuts = sorted(self.rng.choices(range(ROWS), k=self.rng.choice([1, 4, 12])))
        batch, splits = table.to_batches()[0], [[] for _ in range(self.splits)]
        for start, stop in zip([0, *cuts], [*cuts, ROWS], strict=True):
            self.rng.choice(splits).append(batch[start:stop])
        return splits

    def _late(self, name):
        if not self._lossy:
            return None
        self._late_sinks.append(name)
        return self.sinks[name]

    def _reduce(self, stream):
        rng, end = self.rng, ", window_end" * (self.shape == "session")
        if self.shape == "unique":
            by = [*self._by, "v"]
            unique = stream.key_by(*by).deduplicate().map(lambda batch: batch.select(by))
            return unique, f"select distinct {self._key}, v from (from a union all from b)"
        keyed, rows, key = self._window(stream.key_by(*self._by))
        if self.shape != "running" and rng.random() < 0.3:
            n, ties, descending = rng.choice([1, 3]), rng.random() < 0.5, rng.random() < 0.5
            by = ["v"] if ties else rng.choice([["v", "id"], ["ts"]])
            order = ", ".join(f"{name} {'desc' * descending} nulls last" for name in by)
            columns = f"{self._key}, id" + ', "window"' * (self.shape != "at_end") + end
            rank = f"rank() over (partition by {key} order by {order}) as r"
            names = [*re.findall(r"\w+", columns), "r"]
            top = keyed.top(n, by, descending=descending, ties=ties, rank="r")
            query = f"select {columns}, {rank} from {rows} qualify r <= {n}"
            return top.map(lambda batch: batch.select(names)), query
        functions = rng.sample(list(AGGREGATES), rng.randint(1, 4))
        stream = keyed.aggregate(n="count", **{name: ("v", name) for name in functions})
        if self.shape == "running":
            last = {name: (name, "last") for name in ("n", *functions)}
            stream = stream.key_by(*self._by).at_end().aggregate(**last)
        values = ", ".join(AGGREGATES[name] for name in functions)
        return stream, f"select {key}, count(*), {values}{end} from {rows} group by all"

    def _window(self, keyed):
        """The windowed stream, the SQL for its rows, and their key."""
        rows, key, size = "(from a union all from b)", self._key, self.rng.choice([1, 7, 30])
        if self.shape in ("running", "at_end"):
            return (keyed if self.shape == "running" else keyed.at_end()), rows, key
        if self.shape == "session":
            keyed = keyed.session(size, late=self._late("late_a"))
            ordered, whole = f"(partition by {key} order by ts)", f"(partition by {key}, s)"
            rows = f"""(
                select *, min(ts) over {whole} as "window",
                    max(ts) over {whole} + to_seconds({size}) as window_end
                from (select *, count(*) filter (head) over {ordered} as s from (
                    select *, epoch(ts) - epoch(lag(ts) over {ordered}) >= {size} as head
                    from {rows})))"""
        else:
            panes = self.rng.choice([2, 3, 11]) if self.shape == "hopping" else 1
            keyed = keyed.window(size * panes, size, late=self._late("late_a"))
            start = f"{_bucket('ts', size)} - to_seconds(back * {size})"
            rows = f'(select *, {start} as "window" from {rows}, range({panes}) as t(back))'
        return keyed, rows, f'{key}, "window"'

    def _join(self, a, b):
        rng, asof = self.rng, self.shape == "asof"
        how = rng.choice(["inner", "left"])
        within = None if self.shape == "join" else rng.choice([0, 4, 50, None if asof else 16])
        stream = (flow.KeyedStream.join_asof if asof else flow.KeyedStream.join)(
            a.key_by(*self._by),
            b.key_by(*self._by),
            within=within,
            how=how,
            right_columns={"id": pa.int64()} if how == "left" else None,
            late=(self._late("late_a"), self._late("late_b")),
        )
        on = [f"a.{name} = b.{name}" for name in self._by]
        on += ["b.ts <= a.ts", "coalesce(b.since <= epoch_us(a.ts), true)"] * asof
        if within is not None:
            on.append(f"abs(epoch(a.ts) - epoch(b.ts)) <= {within}")
        query = f"select a.k, a.ts, a.id, b.id from a {how} join b on {' and '.join(on)}"
        if asof:
            query += " qualify row_number() over (partition by a.id order by b.ts desc) = 1"
        return stream.map(lambda batch: batch.select(["k", "ts", "id", "id_right"])), query


def _source(splits):
    return flow.batches(lambda start, split=0: splits[split][start:], splits=len(splits))


def _bucket(column, seconds):
    return f"make_timestamp((floor(epoch({column}) / {seconds}) * {seconds}e6)::bigint)"


def _sorted(rows):
    """As text, in which NaN equals NaN."""
    return sorted(re.sub(r"-0\.0\b", "0.0", repr(row)) for row in rows)
