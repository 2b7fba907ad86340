"""Seeded chains of operators on rows in event-time order, with the output of the row model."""

import random
from functools import partial
from itertools import groupby

import pyarrow as pa

from laminar import flow
from tests.flow import row_model as model
from tests.flow.row_model import SECOND

ZONES = [None, "UTC", "Europe/Berlin", "+05:30"]
KATHMANDU = (5 * 3600 + 45 * 60) * SECOND
NANOS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
ORDERED = ["deduplicate", "fold", "timer", "tumbling", "hopping", "session", "asof"]
"""Their output is in event-time order, so another operator can follow."""
SHAPES = [*ORDERED, "aggregate", "top", "at_end", "interval", "join", "timer"]
AGGREGATES = {
    "id": ("id", "first"),
    "v": ("v", "last"),
    "n": "count",
    "total": ("v", "sum"),
    "low": ("v", "min"),
    "kinds": ("v", "count_distinct"),
}
ROWS = 70


class ModelJob:
    """Has the interface of :class:`~tests.flow.random_jobs.RandomJob`."""

    def __init__(self, seed, sink=flow.parquet, wrap=lambda source: source, read=flow.read):
        self.rng = rng = random.Random(seed)
        self.shapes = [rng.choice(ORDERED)] * (rng.random() < 0.4) + [SHAPES[seed % len(SHAPES)]]
        self.splits, self.sinks = rng.randint(1, 3), {"out": sink("out")}
        self.batches, self.sources, self._wrap = {}, {}, wrap
        self._stream_of = read
        self._lateness = rng.choice([0, 0, 3, 20]) * SECOND
        self._summary = sorted_rows
        stream, self._rows, self._watermark = self._read(rng.choice([1, 2]))
        for number, shape in enumerate(self.shapes):
            if number:
                names = ["k", stream.time, "v", "id"]
                stream = stream.map(lambda batch, names=names: batch.select(names))
                rows = [{name: row[name] for name in names} for row in self._rows]
                self._rows = sorted(rows, key=lambda row, time=stream.time: row[time])
            self._time, self._is_last = stream.time, number == len(self.shapes) - 1
            stream = getattr(self, f"_{shape}")(stream)
        self.job = stream.write(self.sinks["out"])

    def check(self, output):
        """Compare the table ``output("out")`` with the model."""
        found = rows_of(output("out"))
        assert self._summary(found) == self._summary(self._rows), self.shapes
        return 0

    def _read(self, sources):
        """A union of sources, its rows, and its last watermark. Tied rows share a split."""
        rng, time, rows = self.rng, -50 * SECOND, []
        kind = pa.timestamp(rng.choice(list(NANOS)), rng.choice(ZONES))
        # Rows of one microsecond are merged in any order, so only joins get nanoseconds.
        steps = [0, 0, SECOND, SECOND, 2 * SECOND, 9 * SECOND]
        fine = kind.unit == "ns" and {*self.shapes} <= {"asof", "interval"}
        for _ in range(ROWS):
            time += rng.choice(steps) + fine * rng.choice([0, 0, 0, 1])
            key, value = rng.choice([1, 1, 2, 3, None]), rng.choice([None, *range(5)])
            rows.append({"k": key, "ts": time, "v": value, "id": len(rows) + 1})
        shares = [[[] for _ in range(self.splits)] for _ in range(sources)]
        run_length, share = rng.choice([1, 10]), shares[0][0]
        for _, tied in groupby(rows, lambda row: row["ts"] // 1000):
            if rng.random() < 1 / run_length:
                share = rng.choice(rng.choice(shares))
            share += tied
        schema = pa.schema({"k": pa.int64(), "ts": kind, "v": pa.int64(), "id": pa.int64()})
        streams = [self._source(splits, schema) for splits in shares]
        return streams[0].union(*streams[1:]), rows, model.floor_us(time) - self._lateness

    def _source(self, splits, schema):
        name, size = str(len(self.sources)), self.rng.choice([1, 5, 20, ROWS])
        self.batches[name] = cut = [
            [batch_of(rows[at : at + size], schema) for at in range(0, len(rows), size)]
            for rows in splits
        ]
        source = flow.batches(lambda start, split=0: cut[split][start:], splits=len(cut))
        self.sources[name] = self._wrap(source)
        return self._stream_of(self.sources[name]).event_time(
            "ts", lateness=self._lateness / SECOND
        )

    def _keyed(self, stream, *key):
        """The keyed stream, often with a TTL, and the rows of each lifetime of a key's state."""
        self._ttl = self.rng.choice([None, 2 * SECOND, 9 * SECOND, 24 * SECOND])
        keyed = (
            stream.key_by(*key)
            if self._ttl is None
            else stream.key_by(*key).ttl(self._ttl / SECOND)
        )
        return keyed, list(model.lifetimes(self._rows, self._time, self._ttl, *key))

    def _deduplicate(self, stream):
        # Tied rows with different values of v would reach the next operator from two workers.
        keyed, lifetimes = self._keyed(stream, *(["k", "v"] if self._is_last else ["k"]))
        self._rows = [rows[0] for rows in lifetimes]
        return keyed.deduplicate()

    def _fold(self, stream):
        keyed, lifetimes = self._keyed(stream, "k")
        self._rows = []
        for rows in lifetimes:
            digest = None
            for row in rows:
                self._rows.append(row | {"id": (digest := model.chained(digest, row))})
        return keyed.fold(emit_digests, {"digest": pa.int64()})

    def _timer(self, stream):
        rng, time = self.rng, self._time
        keyed, _ = self._keyed(stream, "k")
        delays = [it * SECOND for it in rng.choice([[0, 1, 5], [3], [2, 30], [4, 8, 12]])]
        period = rng.choice([None, 7 * SECOND])
        self._rows = model.timers(self._rows, time, delays, period, self._ttl, self._watermark)
        self._lateness = 0
        state = {
            "digest": pa.int64(),
            "due": pa.timestamp(rng.choice(["us", "ns"]), rng.choice(ZONES)),
        }
        options = {"min_delay": min(delays) / SECOND} if rng.random() < 0.4 else {}
        function, on_timer = partial(set_timers, time, delays), partial(on_due, time, period)
        return keyed.fold(function, state, timer="due", on_timer=on_timer, **options)

    def _aggregate(self, stream):
        keyed, lifetimes = self._keyed(stream, "k")
        self._rows = [{"k": it[0]["k"], **model.aggregates(it)} for it in lifetimes]
        self._summary = partial(last_updates, ["k", "id"] if self._ttl else ["k"])
        return keyed.aggregate(**AGGREGATES)

    def _top(self, stream):
        keyed, lifetimes = self._keyed(stream, "k")
        n, by, descending = self._ranking()
        self._rows = [row for it in lifetimes for row in model.top(it, n, by, descending)]
        self._summary = last_rankings
        return keyed.top(n, by, descending=descending, rank="rank")

    def _ranking(self):
        return self.rng.choice([1, 3]), self.rng.choice(["v", self._time]), self.rng.random() < 0.7

    def _tumbling(self, stream, panes=1):
        every, zone = self.rng.choice([1, 8, 40]), self.rng.choice([None, "Asia/Kathmandu"])
        keyed = stream.key_by("k").window(every * panes, every, timezone=zone)
        every, offset = every * SECOND, KATHMANDU if zone else 0
        groups = model.windows(self._rows, self._time, every * panes, every, offset)
        self._watermark = ((self._watermark + offset) // every - panes + 1) * every - offset
        return self._reduce(keyed, groups)

    def _hopping(self, stream):
        return self._tumbling(stream, self.rng.choice([2, 5]))

    def _session(self, stream):
        gap = self.rng.choice([1, 2, 9])
        groups = model.sessions(self._rows, self._time, gap * SECOND)
        return self._reduce(stream.key_by("k").session(gap), groups)

    def _at_end(self, stream):
        groups = [({"k": rows[0]["k"]}, rows) for rows in model.by_key(self._rows)]
        return self._reduce(stream.key_by("k").at_end(), groups)

    def _reduce(self, keyed, groups):
        kind, self._lateness = self.rng.choice(["aggregate", "aggregate", "top", "fold"]), 0
        if kind == "aggregate":
            names = [it for it in AGGREGATES if it != "kinds" or self.rng.random() < 0.3]
            results = [(key, model.aggregates(rows)) for key, rows in groups]
            self._rows = [key | {name: it[name] for name in names} for key, it in results]
            return keyed.aggregate(**{name: AGGREGATES[name] for name in names})
        if kind == "top":
            n, by, descending = self._ranking()
            by = "v" if by == "window" else by  # the new window replaces that column
            self._rows = [
                it | key for key, rows in groups for it in model.top(rows, n, by, descending)
            ]
            return keyed.top(n, by, descending=descending, rank="rank")
        self._rows = []
        for key, rows in groups:
            digest = None
            for row in rows:
                digest = model.chained(digest, row)
            self._rows.append(key | {"id": digest, "v": rows[-1]["v"]})
        return keyed.fold(keep_digest, {"id": pa.int64(), "v": pa.int64()})

    def _asof(self, stream):
        return self._pair(stream, self.rng.choice([None, 0, 4]), asof=True)

    def _interval(self, stream):
        return self._pair(stream, self.rng.choice([0, 2, 16]), asof=False)

    def _join(self, stream):
        return self._pair(stream, None, asof=False)

    def _pair(self, stream, within, *, asof):
        outer = self.rng.random() < 0.5
        right, rows, watermark = self._read(1)
        limit = None if within is None else within * SECOND
        self._rows = model.join(self._rows, rows, self._time, limit, asof=asof, outer=outer)
        self._watermark, self._lateness = max(self._watermark, watermark), 0
        return (flow.KeyedStream.join_asof if asof else flow.KeyedStream.join)(
            stream.key_by("k"),
            right.key_by("k"),
            within=within,
            how="left" if outer else "inner",
            right_columns={"id": pa.int64()},
        )


def batch_of(rows, schema):
    columns = []
    for field in schema:
        values = [row[field.name] for row in rows]
        if pa.types.is_timestamp(field.type):
            values = [None if it is None else it // NANOS[field.type.unit] for it in values]
        columns.append(pa.array(values, pa.int64()).cast(field.type))
    return pa.record_batch(columns, schema=schema)


def rows_of(table):
    columns = {}
    for field, column in zip(table.schema, table.columns, strict=True):
        factor = NANOS[field.type.unit] if pa.types.is_timestamp(field.type) else 1
        values = column.cast(pa.int64()).to_pylist()
        columns[field.name] = [None if it is None else it * factor for it in values]
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def each_with_state(state, batch):
    """Yield each row and its key's state, a dict to change; stores the states at the end."""
    states = {}
    for row, stored in zip(rows_of(batch), rows_of(state.get(batch)), strict=True):
        yield row, states.setdefault(tuple(row[name] for name in state.by), stored)
    state.put(batch_of(list(states.values()), state.schema))


def emit_digests(state, batch):
    emitted = []
    for row, own in each_with_state(state, batch):
        own["digest"] = model.chained(own["digest"], row)
        emitted.append(row | {"id": own["digest"]})
    return batch_of(emitted, batch.schema)


def keep_digest(state, batch):
    for row, own in each_with_state(state, batch):
        own.update(id=model.chained(own["id"], row), v=row["v"])


def timer_output(rows, time):
    schema = pa.schema(
        {"k": pa.int64(), time: pa.timestamp("us"), "v": pa.int64(), "id": pa.int64()}
    )
    return batch_of(rows, schema)


def set_timers(time, delays, state, batch):
    emitted = []
    for row, own in each_with_state(state, batch):
        own["digest"] = model.chained(own["digest"], row)
        own["due"] = model.timer_after(row, own["due"], time, delays)
        emitted.append(row | {"id": own["digest"]})
    return timer_output(emitted, time)


def on_due(time, period, state, due):
    rows = rows_of(due)
    if period is not None:
        state.put(batch_of([row | {"due": row["due"] + period} for row in rows], state.schema))
    return timer_output([{**it, time: it["due"], "v": 1, "id": -it["digest"]} for it in rows], time)


def sorted_rows(rows):
    return sorted(repr(sorted(row.items())) for row in rows)


def last_updates(key, rows):
    """The first id tells the lifetimes of a key apart."""
    rows = sorted(rows, key=lambda it: it["n"])
    return sorted_rows({tuple(row[name] for name in key): row for row in rows}.values())


def last_rankings(rows):
    rankings = {}
    for row in rows:
        rankings[row["k"]] = [*(rankings[row["k"]] if row["rank"] > 1 else ()), row]
    return sorted_rows(row for ranking in rankings.values() for row in ranking)
