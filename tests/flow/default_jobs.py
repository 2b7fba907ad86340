"""Seeded jobs without any option, their untidy input, and their results in plain Python.

A row has the key ``k``, the time ``at`` in seconds, its number ``n`` in the source, and ``gone``.
"""

from collections import Counter
from random import Random

import pyarrow as pa
import pyarrow.compute as pc

SCHEMA = pa.schema({"k": pa.int64(), "at": pa.timestamp("s"), "n": pa.int64(), "gone": pa.bool_()})
ROWS = 60
MISTYPED_S = 200 * 365 * 86_400
IS_GONE = pc.field("gone")
ROUTES = {
    "direct": lambda rows: rows,
    "mapped": lambda rows: rows.map(lambda batch: batch),
    "union": lambda rows: rows.filter(IS_GONE).union(rows.filter(~IS_GONE)),
    "another key": lambda rows: rows.key_by("n").deduplicate(),
}
TIMED_STEPS = ["tumbling", "hopping", "session", "ttl", "join"]
ORDERED_STEPS = ["deduplicate", "fold", "first and last", "upsert"]


class DefaultJob:
    """``flaws`` are the ways in which the input may be untidy."""

    def __init__(self, seed, flaws=("late", "null", "future")):
        self.rng = rng = Random(seed)
        self.step = [*TIMED_STEPS, *ORDERED_STEPS][seed % 9]
        self.is_timed = self.step in TIMED_STEPS or rng.random() < 0.6
        self.route = rng.choice(list(ROUTES))
        self.flaw = rng.choice([None, "late", *flaws])
        disorder = rng.choice([3, 200]) if self.flaw == "late" else 0
        times = sorted(rng.sample(range(200), ROWS), key=lambda at: at + rng.uniform(0, disorder))
        if self.flaw in ("null", "future"):
            times[rng.randrange(ROWS)] = None if self.flaw == "null" else MISTYPED_S
        self.rows = [
            {"k": rng.randrange(6), "at": at, "n": number, "gone": rng.random() < 0.3}
            for number, at in enumerate(times)
        ]

    def __str__(self):
        return f"{self.step}, {self.route}, timed: {self.is_timed}, flaw: {self.flaw}"

    @property
    def has_order(self):
        return self.is_timed or self.route in ("direct", "mapped")

    def results(self, rows, lateness=0):
        """The stream to write. For an upsert, the sink needs ``key`` and ``deleted``."""
        rows = ROUTES[self.route](
            rows.event_time("at", lateness=lateness) if self.is_timed else rows
        )
        keyed = rows.key_by("k")
        match self.step:
            case "tumbling" | "hopping":
                return keyed.window(10 if self.step == "tumbling" else 30, 10).aggregate(n="count")
            case "session":
                return keyed.session(15).aggregate(n="count").map(without("window_end"))
            case "ttl":
                return keyed.ttl(15).deduplicate().map(without("at", "gone"))
            case "join":
                return keyed.join(keyed, within=9).map(lambda batch: batch.select(["n", "n_right"]))
            case "deduplicate":
                return keyed.deduplicate().map(without("at", "gone"))
            case "fold":
                return keyed.fold(with_predecessor, {"n": pa.int64()})
            case "first and last":
                return keyed.aggregate(first=("n", "first"), last=("n", "last"), rows="count")
        return rows

    def expected(self):
        """The sorted rows of the result; None if a row has no place in it."""
        if self.is_timed and self.flaw == "null":
            return None
        rows = sorted(self.rows, key=lambda row: row["at" if self.is_timed else "n"])
        keys = {row["k"] for row in rows}
        by_key = ([row for row in rows if row["k"] == key] for key in keys)
        return sorted(result for own in by_key for result in self._of_key(own[0]["k"], own))

    def summary(self, table):
        """The rows of ``table`` as :meth:`expected` has them."""
        columns = (
            pc.divide(column.cast(pa.timestamp("us")).cast(pa.int64()), 10**6)
            if pa.types.is_timestamp(column.type)
            else column
            for column in table.columns
        )
        rows = sorted(zip(*(column.to_pylist() for column in columns), strict=True))
        if self.step == "first and last":  # the last update of each key
            rows = sorted({row[0]: row[:3] for row in sorted(rows, key=lambda r: r[3])}.values())
        return rows

    def _of_key(self, key, own):
        pairs = list(zip([None, *own], own, strict=False))
        heads = [row for before, row in pairs if not before or self._is_apart(before, row)]
        match self.step:
            case "tumbling" | "hopping":
                backs = [0] if self.step == "tumbling" else [0, 10, 20]
                counts = Counter(row["at"] // 10 * 10 - back for row in own for back in backs)
                return [(key, start, count) for start, count in counts.items()]
            case "session":
                counts = Counter(max(h["at"] for h in heads if h["at"] <= row["at"]) for row in own)
                return [(key, start, count) for start, count in counts.items()]
            case "ttl":
                return [(key, row["n"]) for row in heads]
            case "join":
                return [(a["n"], b["n"]) for a in own for b in own if abs(a["at"] - b["at"]) <= 9]
            case "deduplicate":
                return [(key, own[0]["n"])]
            case "fold":
                return [(row["n"], before["n"] if before else -1) for before, row in pairs]
            case "first and last":
                return [(key, own[0]["n"], own[-1]["n"])]
        return [] if own[-1]["gone"] else [(key, own[-1]["n"])]

    def _is_apart(self, before, row):
        """Whether a session ends, or a key expires, between two rows."""
        return self.is_timed and row["at"] - before["at"] >= (16 if self.step == "ttl" else 15)


def without(*names):
    return lambda batch: batch.drop_columns(list(names))


def with_predecessor(state, batch):
    latest = dict(zip(*state.get(batch).to_pydict().values(), strict=True))
    pairs = []
    for row in batch.to_pylist():
        before, latest[row["k"]] = latest[row["k"]], row["n"]
        pairs.append({"n": row["n"], "before": -1 if before is None else before})
    state.put(pa.table({"k": list(latest), "n": list(latest.values())}))
    return pa.Table.from_pylist(pairs)


def table_of(rows):
    return pa.Table.from_pylist(rows, SCHEMA)


def cut(rng, rows, parts):
    ends = [*sorted(rng.sample(range(1, len(rows)), parts - 1)), len(rows)]
    return [rows[start:end] for start, end in zip([0, *ends], ends, strict=False)]
