"""Seeded Ibis expressions, and their comparison with Ibis's DuckDB backend.

An expression is Python text, so a failure shows a program that reproduces it. In a template,
``{i}`` stands for any expression of the same type as the column ``i``. Every step keeps these
columns, and a unique ``id`` that breaks ties. Floats are multiples of a power of two until the last
step, so that rounding cannot change a comparison.

``python -m tests.ibis_backend.generated FIRST STOP`` compares a range of seeds.
"""

import datetime as dt
import math
import random
import re
import sys
from collections import defaultdict
from decimal import Decimal

import ibis
import ibis.expr.operations as ops
import pyarrow as pa
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.duckdb import DuckDBCompiler

STAMPS = ["1969-12-31 23:59:58.25", "2020-12-31 12:00", "2021-01-03 00:07:01.000123"]
STAMPS += ["2021-01-04", "2024-02-29 23:30", "2024-03-01 00:15"]
VALUES = {
    "k": [1, 2, 3],
    "i": [-7, -1, 0, 1, 2, 3, 10],
    "f": [-2.5, 0.0, 0.25, 1.0, 1.5, 8.0],
    "m": [Decimal("-1.25"), Decimal("0.50"), Decimal("120.00")],
    "b": [True, False],
    "s": ["", "a", "ab", " B a ", "a,b,c", "é'%", "12"],
    "d": [dt.datetime.fromisoformat(stamp).date() for stamp in STAMPS],
    "ts": [dt.datetime.fromisoformat(stamp) for stamp in STAMPS],
    "a": [[], [1], [3, 1, 2], [2, None, 2]],
}


def templates(text):
    return [part.strip() for part in re.split("[;\n]", text) if part.strip()]


CHOICES = {
    "n": templates("1; 2; 3"),
    "signed": templates("-9; -2; -1; 0; 1; 2; 9"),
    "divisor": templates("-3; 2; 4"),
    "compare": templates("==; !=; <; <=; >; >="),
    "days": templates("year; quarter; month; week; day"),
    "clock": templates("hour; minute; second; millisecond"),
    "where": ["", "", "where={b}"],
    "order": templates(
        "[_.i / 4, _.id]; [{i}.desc(), _.id]; [{s}.asc(nulls_first=True), _.id.desc()]"
    ),
    "frame": templates("""
        group_by=_.k / 2; group_by=[{b}, _.k]; order_by={order}, rows=(-{n}, {n})
        group_by=_.k, order_by={order}, rows=(None, 0); order_by=_.i, range=(-{n}, 0)
        ibis.range_window(order_by='ts', preceding=ibis.interval(days={n}), following=0)
        order_by=_.d, range=(-ibis.interval(days={n}), ibis.interval(days=1))"""),
    "join": templates("inner; left; right; outer"),
}
# {x} has the type of the result, and {y} is any one type.
ANY_TYPE = templates("""
    {b}.ifelse({x}, {x}); {x}.fill_null({x}); {x}.nullif({x}); ibis.greatest({x}, {x})
    ibis.cases(({b}, {x}), ({b}, {x})); {i}.cases((1, {x}), else_={x})""")
SCALARS = {
    "i": templates("""
        {i} + {i}; {i} - {i}; {i} * {signed}; -{i}; {i} // {divisor}; {i} % {divisor}; {i}.abs()
        {i}.sign(); {i} & {i}; {i} | {i}; {i} ^ {i}; ~{i}; {i} >> 1; {i}.clip(-1, 2); {f}.floor()
        {f}.ceil(); {f}.round(); {f} // 2; {b}.cast('int64'); {s}.length(); {s}.find({s})
        {s}.find('a', {n}); {s}.find_in_set(['a', 'ab']); {s}.try_cast('int64'); {d}.year()
        {d}.iso_year(); {d}.week_of_year(); {d}.day_of_week.index(); {ts}.day_of_year()
        {ts}.hour(); {ts}.second(); {ts}.millisecond(); {ts}.microsecond(); {ts}.time().minute()
        {d}.delta({d}, unit='{days}'); {ts}.delta({ts}, unit='{days}')
        (_.d.cast('timestamp').date() - {ts}.date()).cast('int')
        {ts}.delta({ts}, unit='{clock}') % 1000; {ts}.time().delta({ts}.time(), unit='minute')
        {a}.length(); {a}[{signed}]; {a}.index(2); {a}.mins(); {a}.maxs(); {a}.sums()
        ibis.struct(dict(p={i}, q={s})).p; {f}.bucket([-1, 1, 5]).cast('int64')"""),
    "f": templates("""
        {i} / 4; {f} / 2; {m} / 2; {f} + {i}; {f} - {f}; {f} * {signed}; -{f}; {f} % 2
        ({i} % 9) ** 2; {f}.abs(); {i}.cast('float64')"""),
    "m": templates("{m} + {m}; -{m}; {m}.abs(); ({i} % 9).cast('decimal(12, 2)')"),
    "b": templates("""
        {y} {compare} {y}; {b} {compare} {b}; {i} {compare} {f}; {b} & {b}; {b} | {b}; {b} ^ {b}
        ~{b}; {y}.isnull(); {b}.notnull(); {y}.between({y}, {y}); {y}.identical_to({y})
        {y}.isin([{y}, {y}]); {i}.notin([1, 2]); {s}.like('a%'); {s}.ilike(['%b%', '_'])
        {s}.contains({s}); {s}.startswith({s}); {s}.endswith({s}); {s}.re_search(r'^\\d|b')
        {f}.isinf(); {a}.contains(2); {d} {compare} '2021-01-03'; {i}.cast('bool')
        {ts} - {ts} > ibis.interval(seconds=3600)"""),
    "s": templates("""
        {s} + {s}; {s}.upper(); {s}.capitalize(); {s}.strip(); {s}.lstrip(); {s}.reverse()
        {s}[{n}:]; {s}[:{n}]; {s}[{n}:{n}]; {s}.substr({n}, {n}); {s}.right({n})
        {s}.repeat({n}); {s}.replace('a', {s}); {s}.re_replace('(a)', r'\\1_'); {s}.split(',')[0]
        {s}.translate('ab', 'xy'); {s}.join([{s}, {s}]); {i}.cast('string')
        {d}.strftime('%Y/%m'); {ts}.day_of_week.full_name(); {s}.hexdigest('sha256')"""),
    "d": templates("""
        {ts}.date(); {d}.truncate('{days}'); {d} + ibis.interval({days}s={signed})
        {d} - ({i} % 9).cast('int32').as_interval('D'); ibis.date({d}.year(), {d}.month(), {n})
        {d}.strftime('%d.%m.%Y').as_date('%d.%m.%Y')"""),
    "ts": templates("""
        {d}.cast('timestamp'); {ts}.truncate('{days}'); {ts}.truncate('{clock}')
        {ts} + ibis.interval({clock}s={signed}); {ts} - ibis.interval({days}s={n})
        {ts} + ({i} % 9).cast('int32').as_interval('h') * 2
        {ts}.bucket({clock}s=7); {ts}.bucket({days}s={n})
        {ts}.bucket(hours={n}, offset=ibis.interval(minutes={signed})); {i}.as_timestamp('ms')
        {ts}.strftime('%Y%m%d %H%M%S.%f').as_timestamp('%Y%m%d %H%M%S.%f').cast('timestamp')"""),
    "a": templates("""
        ibis.array([{i}, {i}]); {a} + {a}; {a}[{signed}:]; {a}[{signed}:{signed}]; {a}.remove(2)
        ({i} % 5).pipe(lambda stop: ibis.range(0, stop, {signed}))"""),
}
FRAMED = templates("""
    {i}.sum({where}); {b}.sum({where}); {f}.mean({where}); {y}.min({where}); {y}.max({where})
    {y}.count({where}); {b}.any({where}); {b}.all({where}); {f}.var({where}); {b}.std({where})
    {y}.nunique({where}); {i}.median({where}); {f}.quantile(0.25, {where})""")
UNFRAMED = templates("""
    {s}.median({where}); {d}.quantile(0.75, {where}); {i}.quantile([0.25, 0.5], {where})
    {y}.argmax(_.id, {where}); {y}.argmin(_.id, {where}); ({i} % 9).kurtosis({where})
    {y}.collect(order_by={order}, {where}); {s}.group_concat('|', order_by={order})""")
CHOICES["framed"] = FRAMED
CHOICES["unframed"] = UNFRAMED
CHOICES["metric"] = (
    FRAMED
    + UNFRAMED
    + templates("""
    {y}.first(order_by={order}, {where}); {y}.last(order_by={order}, {where}); _.count({where})
    {i}.sum() / {i}.count().nullif(0); {b}.notany({where}).isnull(); {f}.cov({i}, {where})
    {i}.collect(distinct=True).sort()""")
)
CHOICES["result"] = templates("""
    {y}; {y}; {a}; {i} / {i}.nullif(0); {m} / {m}.nullif(0); {i} / {i}.sum().over().nullif(0)
    ({i} / 7).round({n}); ({f}.abs() + 1).log({n} + 1); {i}.abs().sqrt(); {a}.means()
    {framed}.over({frame}); {framed}.over({frame}); {unframed}.over(group_by=_.k)
    {y}.rank(); {y}.dense_rank(); {y}.percent_rank(); {y}.cume_dist(); _.id.ntile({n})
    {y}.lead({n}).over(order_by={order}); {y}.first().over(group_by=_.k, order_by={order})""")
STEPS = templates("""
    t.mutate(i={i}.cast('int64'), s={s}); t.mutate(f={f}, b={b}); t.mutate(d={d}, ts={ts}, a={a})
    t.filter({b} | {b}); t.filter({i} {compare} {i}.max().over({frame}))
    t.filter({f} {compare} {f}.median()); t.filter({i}.isin(source.k)); t.drop_null(['i', 's'])
    t.filter(ibis.row_number().over(group_by=_.k, order_by={order}) < {n})
    t.mutate(i={i}.cumsum(order_by={order}) // 1, s={s}.lag(1, {s}).over(order_by={order}))
    t.order_by({order}).limit(15, offset={n}); t.order_by({order})[:-1]
    t.fill_null(dict(i=0, s='none'))
    t.union(t.filter({b}).mutate(id=_.id + 1 + _.id.max() + 1000)); t.difference(t.filter({b}))
    t.semi_join(t.filter({b}).view(), 'k').view()
    t.anti_join(t.select(key={i}), [('id', 'key')]).view()
    t.left_join(t.group_by('k').agg(n={i}.max()), 'k').mutate(i=_.n).select(*t.columns)""")
LAST_STEPS = templates("""
    t.mutate(x={result}, y={result}, z={result}); t.select('id', x={result}, y={y}, z={b})
    t.group_by(key={y}).agg(x={metric}, y={metric}); t.aggregate(x={metric}, y={metric})
    t.group_by('k').having(_.count() > {n}).agg(x={metric}); t.select(x={y}).x.value_counts()
    t.filter({b}).select('k', x={y}).distinct().order_by(_.x.desc(), 'k').limit(6)
    t.select('id', x={i}).join(t.select(x={i}, y={y}).view(), 'x', how='{join}')
    t.select('id', x={a}).unnest('x', offset='position'); t.select('id', x={a}.unnest())
    t.select('id', x={i}, y={i}).pivot_longer(['x', 'y']); t.select('k', x={y}).nunique().name('n')
    t.select('k', name=_.s, value={i}).pivot_wider(names=['a', 'ab'], values_agg='sum')
    t.select('k', x={i}).drop_null().asof_join(t.select('k', 's', x=_.id), 'x', 'k')""")


class Generator:
    """Fills templates, and often repeats a value because Ibis then shares its node."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.used = defaultdict(list)

    def program(self):
        steps = self.random.choices(STEPS, k=self.random.randrange(3))
        return [self.fill(step, 2) for step in [*steps, self.random.choice(LAST_STEPS)]]

    def fill(self, template, depth, kind=None):
        kinds = {"x": kind, "y": self.random.choice(["i", "f", "b", "s", "d", "ts"])}
        return re.sub(
            r"{(\w+)}", lambda hole: self.value(kinds.get(hole[1], hole[1]), depth), template
        )

    def value(self, kind, depth):
        if kind in CHOICES:
            return self.fill(self.random.choice(CHOICES[kind]), depth)
        if depth == 0 or self.random.random() < 0.2:
            return f"_.{kind}"
        used = self.used[kind, depth]
        if used and self.random.random() < 0.3:
            return self.random.choice(used)
        is_generic = kind != "a" and self.random.random() < 0.15
        template = self.random.choice(ANY_TYPE if is_generic else SCALARS[kind])
        used.append(f"({self.fill(template, depth - 1, kind)})")
        return used[-1]


class ParenthesizingCompiler(DuckDBCompiler):
    """Ibis omits parentheses for DuckDB too, as in ``(~a) + b`` and ``(NOT a) IS NULL``."""

    __slots__ = ()

    def visit_node(self, op, **operands):
        result = super().visit_node(op, **operands)
        is_scalar = isinstance(op, ops.Value) and not isinstance(op, ops.Reduction | ops.Analytic)
        if is_scalar and not isinstance(op, ops.SortKey | ops.WindowBoundary | ops.Literal):
            return sge.paren(result)
        return result


def connect():
    """Our backend and DuckDB's, with the same table ``t``."""
    sample = random.Random(0).sample
    columns = {name: sample(([*values, None] * 10)[:30], 30) for name, values in VALUES.items()}
    rows = pa.table({"id": range(30), **columns})
    oracle = ibis.duckdb.connect(threads=1)
    oracle.compiler = ParenthesizingCompiler()
    oracle.con.from_arrow(rows).create("t")
    oracle.raw_sql("PRAGMA disable_optimizer")
    return ibis.laminar.connect({"t": rows}, workers=1), oracle


def run(program, connection):
    table = source = connection.table("t")
    for step in program:
        table = eval(step, {"ibis": ibis, "_": ibis._, "t": table, "source": source})
    rows = connection.to_pyarrow(table.as_table()).to_pylist()
    return sorted((list(row.values()) for row in rows), key=_sort_key)


def _sort_key(value):
    if isinstance(value, list):
        return str(list(map(_sort_key, value)))
    return f"{round(value, 7) + 0.0:.7g}" if isinstance(value, float) else repr(value)


def _equal(found, expected):
    if isinstance(found, list) and isinstance(expected, list):
        return len(found) == len(expected) and all(map(_equal, found, expected))
    if isinstance(found, float) and isinstance(expected, float):
        return math.isclose(found, expected, abs_tol=1e-9)
    return found == expected


def compare(program, ours, oracle):
    expected, found = run(program, oracle), run(program, ours)
    assert len(found) == len(expected), f"{len(found)} rows, not {len(expected)}, from {program}"
    for row, expected_row in zip(found, expected, strict=True):
        assert _equal(row, expected_row), f"{row}, not {expected_row}, from {program}"


if __name__ == "__main__":
    backends = connect()
    for seed in range(*map(int, sys.argv[1:])):
        compare(Generator(seed).program(), *backends)
    backends[0].disconnect()
