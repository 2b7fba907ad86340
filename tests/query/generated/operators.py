"""Random stacks of operators over integer columns, which exercise the optimizer.

It derives from plain columns that rows are sorted, unique, constant or not null, and omits work by
that; expressions hide it. A limit or a numbering is by all columns, so ties are between equal rows.
"""

from itertools import count
from typing import NamedTuple

from tests.query.generated.tables import INTEGER_COLUMNS, INTEGER_TABLES

DIRECTIONS = ("", "", "", " desc", " desc", " nulls first", " desc nulls last")
FRAMES = (
    "1 preceding and 1 following",
    "2 preceding and 1 preceding",
    "current row and unbounded following",
    "unbounded preceding and current row",
)
JOIN_TESTS = (*"========", "<=", "<>", "is not distinct from")
NAMES = "abcd"
PAGES = ("limit 1", "limit 3", "limit 5", "limit 12", "limit 30", "limit 9 offset 1", "offset 1")


class Source(NamedTuple):
    """The text from FROM to WHERE, and its columns."""

    text: str
    columns: list


def stacked_query(rng):
    """The text, and whether it defines the order of its rows."""
    stack, is_ordered = _Stack(rng), rng.random() < 0.6
    shared = ""
    if rng.random() < 0.15:
        shared = f"with shared as ({stack.rows(rng.choice([1, 2]), len(NAMES))}) "
        stack.tables += ["shared"] * 5
    depth, width = rng.choice([2, 2, 3, 3, 4, 5]), rng.choice([1, 2, 3, 3, 4])
    return shared + stack.rows(depth, width, is_ordered=is_ordered), is_ordered


class _Stack:
    def __init__(self, rng):
        self.rng, self.tables, self._numbers = rng, list(INTEGER_TABLES), count()
        self._joins_left = rng.choice([0, 1, 1, 2, 2, 3])
        self._subqueries_left = rng.choice([0, 0, 0, 1, 2])
        # A correction hides a key from the optimizer, so most queries have few kinds of operator.
        makers = [self._projected, self._grouped, self._grouped, self._windowed, self._combined]
        makers += [self._windowed, self._unnested, self._counted]
        self._makers = [self._projected, self._grouped, *rng.sample(makers, rng.choice([0, 1, 3]))]
        self._limits, self._prefixes = rng.choice([0, 0.2, 0.5]), rng.choice([0, 0, 0.5])
        self._shuffles = rng.choice([0.1, 0.6])
        self._directions = rng.choice([DIRECTIONS, [""], [""], [" desc"], ["", " desc"]])
        self._key_counts = rng.choice([[0, 0, 1], [1, 2], [0, 1, 1, 2, 2, 3, 4], [2, 3, 4]])
        self._modifiers, self._sets = rng.choice([0, 0.1, 0.5]), rng.choice([0, 0, 0.1, 0.5])
        self._joins = rng.choice([[""], ["", "left "], ["", "left ", "right ", "full "]])

    def rows(self, depth, width, *, is_ordered=False):
        """A query with this many columns."""
        rng, names = self.rng, NAMES[:width]
        text = rng.choice(self._makers)(depth, width)
        is_limited = rng.random() < self._limits
        if not is_ordered and rng.random() < self._prefixes:  # a limit that no result reaches
            return f"{text} order by {self._order(names[: rng.choice([1, 1, 2])])} limit 1000000"
        if is_ordered or is_limited or rng.random() < 0.1:
            text += f" order by {self._order(names)}"
        if is_limited:
            text += f" {rng.choice(PAGES)}"
        return text

    def _order(self, columns):
        rng = self.rng
        return ", ".join(f"{key}{rng.choice(self._directions)}" for key in self._mixed(columns))

    def _mixed(self, values):
        """Operators often agree in the order of columns, as they do in queries by people."""
        rng = self.rng
        return rng.sample(values, len(values)) if rng.random() < self._shuffles else list(values)

    def _items(self, values, width):
        chosen = self._mixed(values)[:width]
        chosen += self.rng.choices(values, k=width - len(chosen))
        return ", ".join(f"{it} as {name}" for it, name in zip(chosen, NAMES, strict=False))

    def _value(self, columns):
        rng = self.rng
        a, b = rng.choices(columns, k=2)
        forms = [f"{a} + 1", f"- {a}", f"{a} % 2", f"{a} - {b}", f"abs({a})", f"coalesce({a}, {b})"]
        forms += [f"coalesce({a}, 0)", f"case when {a} > 1 then {b} end", f"nullif({a}, 1)"]
        forms += [f"{a} + {b}", f"{a} * {b}", f"cast({a} as int)", f"greatest({a}, {b})"]
        return f"({rng.choice(forms)})"

    def _projected(self, depth, width):
        rng, (source, columns) = self.rng, self._source(depth)
        others = [self._value(columns), rng.choice(["0", "1", "2", "cast(null as bigint)"])]
        others = [it for it in others if rng.random() < 0.3]
        if rng.random() < 0.3 and (inner := self._subquery(columns)):
            others.append(f"(select {self._aggregate(inner.columns)} from {inner.text})")
        items = self._items(others + columns, width)
        if rng.random() < self._limits:  # by columns that it may omit
            names = [f"k{number}" for number in range(len(columns))]
            keys = ", ".join(map("{} as {}".format, columns, names))
            first = f"{self._value(names)}, " * (rng.random() < 0.3)
            page = f"order by {first}{self._order(names)} {rng.choice(PAGES)}"
            listed, keyed = ", ".join(NAMES[:width]), f"select {items}, {keys} from {source}"
            return f"select * from (select {listed} from ({keyed}) keyed {page}) page"
        return f"select {'distinct ' * (rng.random() < 0.3)}{items} from {source}"

    def _grouped(self, depth, width):
        rng, (source, columns) = self.rng, self._source(depth)
        keys = rng.sample(columns, min(len(columns), rng.choice(self._key_counts)))
        if keys and rng.random() < 0.1:
            keys[-1] = self._value(columns)
        results = [self._aggregate(columns) for _ in range(rng.choice([0, 1, 1, 2]) or not keys)]
        groups = ", ".join(keys)
        if rng.random() < self._sets:
            groups = f"{rng.choice(['rollup', 'cube'])} ({groups})"
        having = f" having {self._condition(keys + results)}" * (rng.random() < 0.15)
        items = self._items(rng.choice([keys + results, results + keys]), width)
        group_by = f" group by {groups}" * bool(keys)
        return f"select {'distinct ' * (rng.random() < 0.1)}{items} from {source}{group_by}{having}"

    def _aggregate(self, columns, over=""):
        a = self.rng.choice(columns)
        calls = ["count(*)", f"count({a})", f"min({a})", f"max({a})", f"sum({a})"]
        if not over and self.rng.random() < self._modifiers:
            order, where = self._order([a, self.rng.choice(columns)]), self._condition(columns)
            calls = [f"(array_agg({a} order by {order}))[1]"]
            calls += [f"{name}({a}) filter (where {where})" for name in ("count", "max", "min")]
        call = self.rng.choice(calls * 2 + [f"count(distinct {a})"] * (not over)) + over
        return f"cast({call} as bigint)" if call.startswith("sum") else call

    def _windowed(self, depth, width):
        rng, (source, columns) = self.rng, self._factor(depth)
        windows = []
        for _ in range(rng.choice([1, 1, 2])):
            keys = self._mixed(columns)[: rng.choice([0, 0, 1, 1, 2])]
            partition = f"partition by {', '.join(keys)} " * bool(keys)
            by = f"{partition}order by {self._order(self._mixed(columns)[len(keys) :][:1] or keys)}"
            calls = [f"{name}() over ({by})" for name in ("rank", "dense_rank")]
            calls += [self._aggregate(columns, f" over ({it})") for it in (partition, by)]
            if not windows:  # two numberings of equal rows could be paired in any way
                total = f"over ({partition}order by {self._order(columns)})"
                calls += [f"row_number() {total}", f"lag({columns[0]}) {total}"]
                frame = f" {total[:-1]} rows between {rng.choice(FRAMES)})"
                calls += [self._aggregate(columns, frame)]
            windows.append(rng.choice(calls))
        qualify = f" qualify {windows[0]} <= {rng.choice('123')}" * (rng.random() < 0.2)
        values = rng.choice([windows + columns, columns[: width - 1] + windows])
        return f"select {self._items(values, width)} from {source}{qualify}"

    def _unnested(self, depth, width):
        rng, (source, columns) = self.rng, self._factor(depth)
        values = [*columns[: width - 1], f"unnest([{', '.join(rng.choices(columns, k=2))}, 1])"]
        return f"select {self._items(values, width)} from {source}"

    def _counted(self, depth, width):
        """Only their number is defined for the rows of a limit without an order."""
        rng, rows = self.rng, self._projected(depth, len(NAMES))
        for _ in range(rng.choice([1, 1, 2])):
            rows = f"select * from ({rows}) limited {rng.choice([*PAGES, 'limit 0'])}"
            if rng.random() < 0.3:
                rows = f"({rows}) union all ({self.rows(max(0, depth - 1), len(NAMES))})"
        count = rng.choice(["count(*)", "count(coalesce(a, b, 0))"])
        return f"select {self._items([count], width)} from ({rows}) counted"

    def _combined(self, depth, width):
        left, right = (self.rows(max(0, depth - it), width) for it in (1, 2))
        operation = self.rng.choice(["union all"] * 4 + ["union", "union", "except", "intersect"])
        return f"({left}) {operation} ({right})"

    def _factor(self, depth):
        rng, alias = self.rng, f"t{next(self._numbers)}"
        text, names = rng.choice(self.tables), INTEGER_COLUMNS
        if depth > 0:
            names = NAMES[: rng.choice([1, 2, 2, 3, 3, 4])]
            text = f"({self.rows(depth - 1, len(names))})"
        return Source(f"{text} {alias}", [f"{alias}.{name}" for name in names])

    def _source(self, depth):
        rng = self.rng
        text, columns = self._factor(depth * (rng.random() < 0.85))
        while self._joins_left and rng.random() < 0.4:
            self._joins_left -= 1
            right, added = self._factor(rng.choice([0, 1, 1, 2]) * (depth > 0))
            pairs = [(columns[0], added[0]), (rng.choice(columns), rng.choice(added))]
            pairs = rng.sample(pairs, rng.choice([1, 1, 1, 2]))
            tests = [f"({a} {rng.choice(JOIN_TESTS)} {b})" for a, b in pairs]
            columns = columns + added
            tests += [self._condition(rng.choice([columns, added]))] * (rng.random() < 0.3)
            text += f" {rng.choice(self._joins)}join {right} on {' and '.join(tests)}"
        tests = [self._condition(columns)] * (rng.random() < 0.3)
        if rng.random() < 0.2 and (inner := self._subquery(columns)):
            a, b, maybe_not = (
                rng.choice(columns),
                rng.choice(inner.columns),
                rng.choice(["", "not "]),
            )
            forms = [
                f"{maybe_not}exists (select 1 from {inner.text})",
                f"{a} {maybe_not}in (select {b} from {inner.text})",
                f"{a} <= (select {self._aggregate(inner.columns)} from {inner.text})",
            ]
            tests.append(rng.choice(forms))
        return Source(text + f" where {' and '.join(tests)}" * bool(tests), columns)

    def _subquery(self, outer):
        rng = self.rng
        if not self._subqueries_left:
            return None
        self._subqueries_left -= 1
        text, columns = self._factor(rng.choice([0, 0, 1, 2]))
        tests = [f"{rng.choice(columns)} = {rng.choice(outer)}"] * (rng.random() < 0.6)
        tests += [self._condition(columns)] * (rng.random() < 0.3)
        return Source(text + f" where {' and '.join(tests)}" * bool(tests), columns)

    def _condition(self, columns):
        rng = self.rng
        a, b = rng.choices(columns, k=2)
        forms = [f"{a} = 1", f"{a} = {b}", f"{a} <= {b}", f"{a} > 0", f"{a} < 3", f"{a} <> 2"]
        forms += [f"{a} is not null", f"{a} in (0, 1, 2)", f"{self._value(columns)} <= 1"]
        if rng.random() < 0.03:
            return rng.choice(["false", "true", f"{a} = null", f"{a} > 99"])
        either = f"({rng.choice(forms)} or {rng.choice([*forms, f'{b} is null', f'{b} = 2'])})"
        return rng.choice([*forms, *[either] * 7, f"({a} is distinct from {b})"])
