"""Random queries whose result SQL defines: ties of a limit or a window are between equal rows.

Each query uses a few of the types, so that some need no correction and reach DataFusion unchanged.
"""

import random
from itertools import count
from typing import NamedTuple

from tests.query.generated import dialect, layers, names
from tests.query.generated.expressions import COMPARISONS, NESTED, SCALARS, Expressions, Style
from tests.query.generated.operators import DIRECTIONS, FRAMES, stacked_query
from tests.query.generated.tables import COLUMNS, ROWS


class Query(NamedTuple):
    text: str
    duckdb_text: str
    is_ordered: bool
    time_zone: str | None = None
    renamed: dict | None = None
    """Its tables by the names that it uses, if those are not their own."""


class Rows(NamedTuple):
    """A query or a table, and the names and types of its columns."""

    text: str
    columns: list


def query(seed):
    rng = random.Random(seed)
    family = seed % 13
    if family < 4:
        return Query(*dialect.texts(names.shadowed_query(rng)), True, renamed=names.TABLES)
    if family < 7:
        return Query(*dialect.texts(layers.guarded_query(rng)), False)
    if family < 8:
        return Query(*dialect.texts(layers.ordered_query(rng)), True)
    if seed % 4 == 3:
        text, is_ordered = stacked_query(rng)
        return Query(text, text, is_ordered, None)
    kinds = ["int", *rng.sample(SCALARS + NESTED, rng.choice([0, 1, 1, 2, 4, 9]))]
    kinds += ["timestamp"] * ("span" in kinds) + ["float"] * (rng.random() < 0.1)
    generator, is_ordered = _Generator(rng, kinds), rng.random() < 0.5
    ctes, stored_tables = [], len(generator.tables)
    for number in range(rng.choice([0, 0, 0, 0, 0, 1, 1, 2])):
        rows = generator.rows(1, [])
        ctes.append(f"cte{number} as ({rows.text})")
        generator.tables += [Rows(f"cte{number}", rows.columns)] * 6
    if rng.random() < 0.02:
        step = "select distinct k from reached, sparse where v = c0 + 1 or k = c0 + 1"
        ctes.insert(0, f"recursive reached(c0) as (select k from small union {step})")
        generator.tables += [Rows("reached", [("c0", "int")])] * 6
    rows = generator.rows(rng.choice([0, 1, 1, 1, 1, 2, 2, 3]), [], is_flat=is_ordered)
    text = f"with {', '.join(ctes)} " * bool(ctes) + rows.text
    if is_ordered:
        text = f"select * from ({text}) result" if " limit " in text else text
        text += f" order by {generator.order(rows.columns)}"
        if rng.random() < 0.2:
            columns = [(f"result.{name}", kind) for name, kind in rows.columns]
            del generator.tables[stored_tables:]  # the CTEs are out of scope
            first = generator.subquery_of(columns, "int") or "1"
            text = f"select * from ({text}) result order by {first}, {generator.order(columns)}"
    # Without a time zone, a literal has none either, and neither has what is computed from it.
    zone = rng.choice(["UTC", "Europe/Berlin"]) if "zoned" in kinds else None
    return Query(*dialect.texts(text), is_ordered, zone)


class _Generator:
    def __init__(self, rng, kinds):
        self.rng, self.kinds, self._numbers = rng, kinds, count()
        self.style = Style(rng, kinds, rng.choice([[0], [0], [0, 0, 0, 1], [0, 0, 0, 1, 1, 2]]))
        columns = [it for it in COLUMNS.items() if it[1] in kinds]
        self.tables = [Rows(name, columns) for name in [*ROWS, *list(ROWS)[:4] * 6]]
        self._subqueries_left = rng.choice([0, 0, 1, 1, 2, 3])
        self._distinct_share = rng.choice([0.2, 0.2, 0.8])

    def rows(self, depth, outer, kinds=None, *, is_flat=False):
        """A query; with ``kinds``, one that has columns of these types."""
        makers = [self._plain, self._plain, self._grouped] + [self._grouped, self._windowed] * (
            depth >= 0
        )
        makers += [self._set_operation, self._limited] * (depth > 0)
        among = SCALARS if is_flat else SCALARS + NESTED
        wanted = [it for it in self.kinds if it in among]
        kinds = kinds or self.rng.choices(wanted, k=self.rng.choice([1, 2, 2, 3]))
        text = self.rng.choice(makers)(depth, outer, kinds)
        return Rows(text, [(f"c{number}", kind) for number, kind in enumerate(kinds)])

    def order(self, columns):
        names = [name for name, _ in self.rng.sample(columns, len(columns))]
        return ", ".join(f"{name}{self.rng.choice(DIRECTIONS)}" for name in names)

    def subquery_of(self, columns, kind):
        """A subquery that may use these columns; None if the query has enough."""
        return self._subquery(Expressions(self.style, columns), kind, 0, columns)

    # -- SELECT ------------------------------------------------------------------------------

    def _plain(self, depth, outer, kinds):
        source, values = self._source(depth, outer)
        distinct = "distinct " * (self.rng.random() < 0.2)
        return f"select {distinct}{_listed(map(values.value, kinds))} from {source}"

    def _grouped(self, depth, outer, kinds):
        rng, (source, values) = self.rng, self._source(depth, outer)
        own = Expressions(self.style, [it for it in values.columns if it not in outer])
        keys = {
            own.value(kind): kind for kind in (own.kind() for _ in range(rng.choice([0, 1, 1, 2])))
        }
        keys = [it for it in keys.items() if any(name in it[0] for name, _ in own.columns)]
        texts = [text for text, _ in keys]
        forms = [", ".join(texts)] * 4
        if keys:
            forms += [f"grouping sets (({texts[0]}), ({', '.join(texts)}))"] * (len(keys) > 1)
        if keys and not outer:
            forms += [
                f"rollup ({forms[0]})",
                f"cube ({forms[0]})",
                f"grouping sets (({texts[-1]}), ({forms[0]}), ())",
            ]
        groups = rng.choice(forms)
        results = [(self._aggregate(own, kind), kind) for kind in [*kinds, "int"]]
        if groups.startswith(("rollup", "cube")):
            results.append((f"grouping({texts[0]})", "int"))
        # Only a key that is a column can be used within a subquery.
        plain = all(key in own.columns for key in keys)
        after = self._expressions(depth, keys * 2 + results + outer, keys * plain + outer)
        if not keys:  # it is an aggregation only if it has an aggregate
            after.columns = results + outer
        items = [after.value(kind) for kind in kinds]
        having = f" having {after.selection()}" if rng.random() < 0.3 else ""
        group_by = f" group by {groups}" if keys else ""
        if not keys:
            items[0] = results[0][0]
        return f"select {_listed(items)} from {source}{group_by}{having}"

    def _aggregate(self, values, kind, over=""):
        rng, value = self.rng, self._using_column(values, kind)
        distinct = "distinct " * (rng.random() < self._distinct_share and not over)
        end = f" filter (where {values.condition(1)})" * (rng.random() < 0.2) + over
        if value is None or (kind in NESTED and over):
            return f"case when count(*){over} > 1 then {values.literal(kind)} end"
        other = self._using_column(values, values.kind()) or "1"
        calls = {
            "int": [f"sum({distinct}{value})", f"count({distinct}{other})", "count(*)"],
            "decimal": [f"sum({distinct}{value})"],
            "float": [f"sum({distinct}{value})", f"avg({distinct}{value})"],
            "bool": [f"bool_and({value})", f"bool_or({value})"],
            "text": [f"string_agg({distinct}{value}, ',' order by {value})"] * (not over),
        }.get(kind, [])
        if not over:
            calls.append(f"{rng.choice(['min_by', 'max_by'])}({value}, {value})")
        if kind in NESTED:
            return f"case when count({distinct}{value}){end} > 1 then {values.literal(kind)} end"
        call = rng.choice([*calls * 2, f"min({value})", f"max({value})"]) + end
        if call.startswith("avg"):  # so that sums of averages are exact
            return f"floor({call} * 4 + {dialect.double('0.001')})"
        # DuckDB's sums have 38 digits, and it drops decimals to give them a common type.
        narrower = {"int": "bigint", "decimal": "decimal(20, 2)"}.get(kind)
        return f"cast({call} as {narrower})" if narrower and call.startswith("sum") else call

    def _using_column(self, values, kind):
        """An aggregate of constants and outer columns would belong to another query."""
        made = (values.value(kind) for _ in range(5))
        return next((it for it in made if any(name in it for name, _ in values.columns)), None)

    def _windowed(self, depth, outer, kinds):
        rng, alias = self.rng, self._alias()
        scalars = [kind for kind in kinds if kind in SCALARS]
        below = self.rows(depth - 1, outer, [*scalars, "int"])
        columns = [(f"{alias}.{name}", kind) for name, kind in below.columns]
        values = Expressions(self.style._replace(kinds=[*scalars, "int"]), columns)
        windows = [(self._window(values, kind), kind) for kind in [*scalars, "int"]]
        after = self._expressions(depth, columns + windows * 2, columns + outer)
        qualify = f" qualify {windows[-1][0]} <= 2" * (rng.random() < 0.2)
        source = f"(select distinct * from ({below.text}) {self._alias()}) {alias}"
        return f"select {_listed(map(after.value, kinds))} from {source}{qualify}"

    def _window(self, values, kind):
        rng, value = self.rng, values.column(kind)
        keys = [it for it, _ in rng.sample(values.columns, rng.choice([0, 1, 1]))]
        partition = f"partition by {keys[0]} " if keys else ""
        total = f"{partition}order by {self.order(values.columns)}"
        partial = f"{partition}order by {self.order(rng.sample(values.columns, 1))}"
        framed = f"{total} rows between {rng.choice(FRAMES)}"
        ranged = f"{partition}order by {values.column('int')} range between {rng.choice(FRAMES)}"
        nulls = rng.choice(["", "", " ignore nulls"])
        calls = [
            *(
                self._aggregate(values, kind, f" over ({it})")
                for it in (partition, partial, framed, ranged)
            ),
            f"{rng.choice(['lag', 'lead'])}({value}, {rng.choice('12')}{nulls}) over ({total})",
            f"{rng.choice(['first_value', 'last_value'])}({value}{nulls}) over ({framed})",
            f"nth_value({value}, 2) over ({framed})",
        ]
        ranks = [f"row_number() over ({total})", f"ntile(3) over ({total})"]
        ranks += [f"{name}() over ({partial})" for name in ("rank", "dense_rank")]
        return rng.choice(calls + ranks * (kind == "int"))

    def _set_operation(self, depth, outer, kinds):
        left, right = (self.rows(depth - 1, outer, kinds).text for _ in range(2))
        operations = ["union all", "union all", "union", "intersect", "except"]
        operation = self.rng.choice([*operations, "intersect all", "except all"])
        is_simple = not any(word in left for word in (" limit ", *operations))
        return f"{left if is_simple else f'({left})'} {operation} ({right})"

    def _limited(self, depth, outer, kinds, *, is_paged=False):
        if set(kinds) & set(NESTED):
            return self._plain(depth, outer, kinds)
        rows = self.rows(depth - 1, outer, kinds)
        if not is_paged and self.rng.random() < 0.15:
            order = ", ".join(filter(None, ["c0", self.order(rows.columns[1:])]))
            first = f"select distinct on (c0) * from ({rows.text}) {self._alias()} order by {order}"
            return f"select * from ({first}) {self._alias()}"
        limit = f"limit {self.rng.choice([1, 3, 8, 20])} offset {self.rng.choice([0, 0, 1, 2])}"
        source = f"({rows.text}) {self._alias()}"
        return f"select * from {source} order by {self.order(rows.columns)} {limit}"

    # -- FROM and WHERE ----------------------------------------------------------------------

    def _source(self, depth, outer):
        """The text from FROM to WHERE, and the expressions of its columns."""
        rng = self.rng
        text, columns = self._factor(depth, outer)
        for _ in range(rng.choice([0, 0, 0, 1, 1, 1, 2]) * (depth > 0)):
            text, columns = self._join(depth, outer, text, columns)
        conditions = []
        if depth > 0 and rng.random() < 0.1:
            right, added = self._factor(depth, [])
            conditions += self._comparisons(columns, added)
            text, columns = f"{text}, {right}", columns + added
        own = self._expressions(depth, columns, columns + outer)
        conditions += [own.selection() for _ in range(rng.choice([0, 0, 0, 1, 1, 2]))]
        if rng.random() < 0.3 and (subquery := self._subquery(own, "bool", depth, columns + outer)):
            others = [f"({subquery} or {own.condition()})", f"({subquery} is not true)"]
            conditions.append(rng.choice([subquery, subquery, *others]))
        if outer and rng.random() < 0.8:
            conditions += self._comparisons(columns, outer)
        where = f" where {' and '.join(conditions)}" * bool(conditions)
        return text + where, self._expressions(depth, columns * 3 + outer, columns + outer)

    def _factor(self, depth, outer, *, is_lateral=False):
        alias = self._alias()
        if is_lateral or (depth > 0 and self.rng.random() < 0.45):
            rows = self.rows(depth - 1, outer * (is_lateral or self.rng.random() < 0.3))
            rows = rows._replace(text=f"{'lateral ' * is_lateral}({rows.text})")
        else:
            rows = self.rng.choice(self.tables)
        return f"{rows.text} {alias}", [(f"{alias}.{name}", kind) for name, kind in rows.columns]

    def _join(self, depth, outer, left, columns):
        rng, form = self.rng, self.rng.random()
        kind = rng.choice(["", "", "left ", "left ", "right ", "full "])
        if form < 0.1:
            right, added = self._factor(depth, columns, is_lateral=True)
            return f"{left} {rng.choice(['', 'left '])}join {right} on true", columns + added
        lists = [name for name, own in columns if own == "list"]
        if form < 0.25 and lists:
            alias = self._alias()
            return f"{left} cross join unnest({lists[0]}) {alias}(x)", [
                *columns,
                (f"{alias}.x", "int"),
            ]
        right, added = self._factor(depth, [])
        if form < 0.3:
            return f"{left} cross join {right}", columns + added
        if form < 0.45:
            return self._using(kind, left, columns)
        both = self._expressions(depth * (not kind), columns + added, columns + added)
        both = both if not kind else Expressions(self.style, columns + added)
        conditions = self._comparisons(columns, added) + [both.selection()] * (rng.random() < 0.4)
        if rng.random() < 0.1:
            conditions.append(self.subquery_of(rng.choice([columns, added]), "bool") or "true")
        on = " and ".join(conditions or ["true"])
        if form < 0.52:
            return f"{left} {rng.choice(['semi', 'anti'])} join {right} on {on}", columns
        return f"{left} {kind}join {right} on {on}", columns + added

    def _using(self, kind, left, columns):
        """The result has new names, so that ``*`` and the merged key are both read."""
        rng, first, second, alias = self.rng, self._alias(), self._alias(), self._alias()
        own, table = Expressions(self.style, columns), rng.choice(self.tables)
        key, other = rng.choice(table.columns), rng.choice(table.columns)
        value = rng.choice(columns)
        sides = [
            f"(select {own.column(key[1])} as k, {value[0]} as x from {left}) {first}",
            f"(select {key[0]} as k, {other[0]} as y from {table.text}) {second}",
        ]
        join = rng.choice([f"{kind}join {sides[1]} using (k)", f"natural {kind}join {sides[1]}"])
        text = f"(select {rng.choice(['*', 'k, x, y'])} from {sides[0]} {join}) {alias}"
        return text, [(f"{alias}.k", key[1]), (f"{alias}.x", value[1]), (f"{alias}.y", other[1])]

    def _comparisons(self, left, right):
        rng = self.rng
        kinds = sorted({kind for _, kind in left} & {kind for _, kind in right})
        found = []
        for kind in rng.choices(kinds, k=rng.choice([1, 1, 1, 1, 1, 2])) if kinds else ():
            a, b = (Expressions(self.style, it).value(kind) for it in (left, right))
            others = ["=", "=", "=", "=", "<", "<>"] if kind in SCALARS else []
            found.append(f"({a} {rng.choice([*others, 'is not distinct from'])} {b})")
        return found

    # -- subqueries --------------------------------------------------------------------------

    def _expressions(self, depth, columns, visible):
        def subquery(values, kind):
            return self._subquery(values, kind, depth, visible)

        return Expressions(self.style, columns, subquery)

    def _subquery(self, values, kind, depth, visible):
        rng = self.rng
        if not self._subqueries_left or kind in NESTED:
            return None
        self._subqueries_left -= 1
        outer, maybe_not = visible * (rng.random() < 0.6), rng.choice(["", "not "])
        depth = rng.choice([0, 0, min(depth, 1)])
        if kind != "bool":
            if rng.random() < 0.3:
                page = self._limited(depth + 1, outer, [kind], is_paged=True)
                return f"({page.rpartition(' limit ')[0]} limit 1)"
            source, inner = self._source(depth, outer)
            own = Expressions(self.style, [it for it in inner.columns if it not in outer])
            return f"(select {self._aggregate(own, kind)} from {source})"
        other = values.kind(SCALARS)
        rows, operand = self.rows(depth, outer, [other]).text, values.value(other)
        quantified = f"({operand} {rng.choice(COMPARISONS)} {rng.choice(['any', 'all'])} ({rows}))"
        forms = [f"({maybe_not}exists ({rows}))", f"({operand} {maybe_not}in ({rows}))"]
        return rng.choice([*forms * 2, quantified])

    def _alias(self):
        return f"t{next(self._numbers)}"


def _listed(values):
    return ", ".join(f"{value} as c{number}" for number, value in enumerate(values))
