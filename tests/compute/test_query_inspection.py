"""A query without findings equals DuckDB over all rows, and needs no column that was pruned."""

import random
import re
from collections import Counter

import duckdb
import pyarrow as pa
import pytest

from laminar.compute.map_sql.cross_partition import Inspection
from laminar.compute.map_sql.syntax import Parser
from laminar.compute.map_sql.used_columns import used_columns

PARTITIONS = 3
KEYS = {"t": ["k"], "u": ["k"], "b": []}
WIDE_KEYS = {"t": ["k", "x"], "u": ["k", "x"], "b": []}


def table(seed, rows, extra):
    rng = random.Random(seed)
    values = {name: [rng.choice([None, 0, 1, 2, 3, 4]) for _ in range(rows)] for name in "kxy"}
    return pa.table(values | {extra: range(rows)})


TABLES = {"t": table(1, 14, "p"), "u": table(2, 12, "q"), "b": table(3, 5, "r")}
SCHEMAS = {name: rows.schema for name, rows in TABLES.items()}


def database(tables):
    connection = duckdb.connect(config={"threads": 1})
    for name, rows in tables.items():
        connection.from_arrow(rows).create(name)
    return connection


def partition(rows, key, number):
    partitions = [sum(row[name] or 0 for name in key) % PARTITIONS for row in rows.to_pylist()]
    return rows.filter([not key or place == number for place in partitions])


@pytest.fixture(scope="module")
def parser():
    with duckdb.connect() as connection:
        yield Parser(connection)


def findings(parser, sql, keys=KEYS):
    return Inspection(parser.parse(sql), parser, SCHEMAS, keys).findings


class Queries:
    """Random queries whose relations all have the columns k, x and y, biased towards keys."""

    def __init__(self, rng, wide):
        self.rng, self.wide, self.count = rng, wide, 0

    def pick(self, *choices):
        return self.rng.choice(choices)

    def key(self, tables):
        name = self.pick(*tables)
        if len(tables) > 1 and self.rng.random() < 0.15:
            return [f"coalesce({tables[0]}.{it}, {tables[1]}.{it})" for it in "kx"[: 1 + self.wide]]
        if self.rng.random() < 0.85:
            return [f"{name}.{it}" for it in "kx"[: 1 + self.wide]]
        return [f"{self.pick(*tables)}.{self.pick(*'kxy')}" for _ in range(1 + self.wide)]

    def match(self, left, expected):
        operator = self.pick(*["="] * 8, "is not distinct from", "is not distinct from", "<")
        pairs = zip(self.key(left), self.key(expected), strict=True)
        return f" {self.pick(*['and'] * 9, 'or')} ".join(f"({a} {operator} {b})" for a, b in pairs)

    def source(self, depth, ctes):
        self.count += 1
        nested = depth and self.rng.random() < 0.35
        body = f"({self.query(depth - 1, ctes)})" if nested else self.pick(*"ttuub", *ctes, *ctes)
        return f"{body} a{self.count}", f"a{self.count}"

    def tables(self, depth, ctes):
        sql, name = self.source(depth, ctes)
        names, conditions = [name], []
        for _ in range(self.pick(0, 0, 1, 1, 2)):
            right, name = self.source(depth, ctes)
            kind = self.pick("inner", "left", "right", "full", "semi", "anti", "cross", "lateral")
            match = self.match(names, [name])
            if kind == "cross":
                sql += f" cross join {right}"
                conditions.append(match)
            elif kind == "lateral":
                columns = self.pick("k, x, y", "min(k) as k, max(x) as x, count(*) as y")
                columns = re.sub(r"(?<!as )\b([kxy])\b", rf"{name}.\1", columns)
                sql += f" cross join lateral (select {columns} from {right} where {match}) {name}"
            elif self.rng.random() < 0.25:
                sql += f" {kind} join {right} using ({self.pick('k', 'k, x', 'k, x', 'y')})"
            else:
                sql += f" {kind} join {right} on {match}"
            names += [name] * (kind not in ("semi", "anti"))
        return sql, names, conditions

    def subquery(self, outer, depth, ctes):
        sql, names, conditions = self.tables(depth, ctes)
        correlated = " and ".join([self.match(outer, names), *conditions])
        listed = f"select {', '.join(self.key(names))} from {sql}"
        listed += f" where {' and '.join([f'{names[0]}.y > 1', *conditions])}"
        return self.pick(
            f"exists (from {sql} where {correlated})",
            f"not exists (from {sql} where {correlated})",
            f"{outer[0]}.y < (select count(*) from {sql} where {correlated})",
            f"({', '.join(self.key(outer))}) {self.pick('in', 'in', 'not in')} ({listed})",
        )

    def query(self, depth, ctes=()):
        if depth and self.rng.random() < 0.15:
            operator = self.pick("union all", "union", "union by name", "except", "intersect all")
            return f"({self.query(depth - 1, ctes)}) {operator} ({self.query(depth - 1, ctes)})"
        if depth and self.rng.random() < 0.15:
            name = f"c{len(ctes)}"
            body = self.query(depth - 1, (*ctes, name))
            return f"with {name} as ({self.query(depth - 1, ctes)}) from ({body})"
        sql, names, conditions = self.tables(depth, ctes)
        if depth and self.rng.random() < 0.3:
            conditions.append(self.subquery(names, depth - 1, ctes))
        if self.rng.random() < 0.1:
            conditions.append(f"{self.pick(*names)}.k is not null")
        sql += f" where {' and '.join(conditions)}" if conditions else ""
        k, x, *_ = *self.key(names), f"{self.pick(*names)}.x"
        y, key = f"{self.pick(*names)}.y", ", ".join(self.key(names))
        groups = self.pick("all", "1, 2", f"{k}, {x}", f"{k}, rollup({x})", f"cube({k}, {x})")
        return self.pick(
            f"select {k} as k, {x} as x, {y} as y from {sql}",
            f"select {x} as x, {k} as k, {y} as y from {sql}",
            f"select {k} as x, {x} as k, {y} as y from {sql}",
            f"select {self.pick(*names)}.* from {sql}",
            f"select distinct {k} as k, {x} as x, 1 as y from {sql}",
            f"select {k} as k, {x} as x, sum({y}) as y from {sql} group by {groups}",
            f"select {k} as k, {x} as x, count(*) over (partition by {key}) as y from {sql}",
            f"select k, x, y from (select {self.pick('', 'distinct')} * from {sql})",
        )


def rows_of(connection, sql):
    return Counter(connection.execute(sql).fetchall())


@pytest.mark.sampled
@pytest.mark.parametrize("keys", [KEYS, WIDE_KEYS], ids=["one key column", "two key columns"])
@pytest.mark.parametrize(
    "seeds",
    [
        range(120),
        *(
            pytest.param(range(n, n + 480), marks=pytest.mark.nightly)
            for n in range(120, 3000, 480)
        ),
    ],
)
@pytest.mark.slow
def test_generated_queries_without_findings_are_correct_per_partition(parser, keys, seeds):
    pruned, outcomes = {}, Counter()
    whole = database(TABLES)
    parts = [
        database({name: partition(rows, keys[name], number) for name, rows in TABLES.items()})
        for number in range(PARTITIONS)
    ]
    for seed in seeds:
        sql = Queries(random.Random(seed), keys is WIDE_KEYS).query(2)
        try:
            expected = rows_of(whole, sql)
        except (duckdb.BinderException, duckdb.NotImplementedException):
            continue  # an ambiguous name, or operands of different widths
        used = used_columns(parser.parse(sql), {name: it.names for name, it in SCHEMAS.items()})
        kept = tuple(tuple(dict.fromkeys(["k", *columns])) for columns in used.values())
        if kept not in pruned:
            selections = zip(TABLES.items(), kept, strict=True)
            pruned[kept] = database({name: it.select(names) for (name, it), names in selections})
        assert rows_of(pruned[kept], sql) == expected, sql
        found = findings(parser, sql, keys)
        outcomes[bool(found)] += 1
        if not found:
            assert sum((rows_of(part, sql) for part in parts), Counter()) == expected, sql
    assert min(outcomes[True], outcomes[False]) > len(seeds) // 5


@pytest.mark.parametrize(
    "sql",
    [
        "select K + 1, list_sum([x, y]), array_to_string([x], ',') from T where y in (1, 2)",
        "select current_database(), current_schema() from t",
        "from t, u where t.k = u.k and p < q",
        "from t natural join u",
        "from t asof left join u on t.k = u.k and t.p >= u.q",
        "from t asof join u using (k, x)",
        "select k, count(*) from t full join u using (k) group by k",
        "select coalesce(t.k, u.k) as j, count(*) from t full join u on t.k = u.k group by j",
        "select b.x, count(*) from t join b on t.k = b.x group by b.x",
        "select k, x, count(*) from t group by k, rollup(x)",
        "select k, list(p) from (from t order by p) group by all having count(*) > 1",
        "select distinct on (k) k, x from t",
        "from t window w as (partition by x, k order by p) qualify row_number() over w = 1",
        "from t left join b using (x) anti join b c on c.y = t.y",
        "from t where x > (select avg(x) from b) and y not in (select y from b limit 2)",
        "from t where p = (select max(p) from t o where o.k = t.k)",
        "select (select q from u where u.k = t.k order by q limit 1) from t",
        "from t where k in (select k from u group by k having count(*) > 1)",
        "with unused as (select max(x) from t), c(j) as (select k from t) select distinct j from c",
        "select k from t union select k from u except select x from b",
        "select x from b intersect select k from t",
        "select j, count(*) from (select * exclude (x) rename (k as j) from t) group by 1",
        "select k as j, sum(n) from t, unnest([x, y]) l(n), range(2), (values (1)) group by j",
        "pivot t on x in (1, 2) using sum(y) group by k",
        "unpivot t on x, y",
    ],
)
def test_a_query_that_is_correct_per_partition_has_no_finding(parser, sql):
    assert findings(parser, sql) == []


@pytest.mark.parametrize(
    ("sql", "clause"),
    [
        ("select sum(x * y) from t where p < 5", r"aggregate sum\(\)"),
        ("select geomean(x) from t", r"aggregate geomean\(\)"),
        ("select x.max() from t", r"aggregate max\(\)"),
        ("select 1 from t having true", "HAVING"),
        ("select (select max(p)) from t", r"aggregate max\(\) of outer rows"),
        ("select x, count(*) from t group by x", "GROUP BY"),
        ("select k % 2 as k, count(*) from t group by 1", "GROUP BY"),
        ("select u.k, count(*) from t left join u using (k) group by u.k", "GROUP BY"),
        ("select k, count(*) from t group by rollup(k)", "grouping set"),
        ("select k, count(*) from (select * replace (x as k) from t) group by k", "GROUP BY"),
        ("select k, count(*) from t v(x, k) group by k", "GROUP BY"),
        ("select k, count(*) from t group by k order by 2", "ORDER BY"),
        ("from (from t order by p)", "ORDER BY"),
        ("from t limit 3", "LIMIT"),
        ("from t offset 3", "OFFSET"),
        ("select distinct x from t", "DISTINCT"),
        ("select distinct on (k) x as k from t", "DISTINCT"),
        ("select rank() over (order by k) from t", r"window rank\(\)"),
        ("from t join u on t.k = u.x", "JOIN of t and u"),
        ("from t, u where t.k = u.k or p = q", "JOIN of t and u"),
        ("from t join u on t.k::text = u.k::text", "JOIN of t and u"),
        ("from t left join u on true where t.k = u.k or true", "LEFT JOIN"),
        ("from b left join t using (k)", "LEFT JOIN"),
        ("from t right join b using (k)", "RIGHT JOIN"),
        ("from t full join b using (k)", "FULL JOIN"),
        ("from b semi join t using (x)", "SEMI JOIN"),
        ("from b anti join t using (k)", "ANTI JOIN"),
        ("from t asof join u using (k)", "ASOF JOIN"),
        ("from t positional join b", "POSITIONAL JOIN"),
        ("from t where x > (select avg(x) from t)", "subquery"),
        ("from t where exists (from u where u.x = t.x)", "subquery"),
        ("from t where exists (from u where k = k)", "subquery"),
        ("from t where x in (select k from u)", "IN subquery"),
        ("from t where k not in (select k from u)", "NOT IN"),
        ("select k in (select k from u) from t", "IN"),
        ("select x from t union select x from u", "UNION"),
        ("select k from t union all select k from b", "UNION ALL"),
        ("select k from b except select k from t", "EXCEPT"),
        ("from t using sample 3", "SAMPLE"),
        ("from b", "FROM"),
        ("with t as (from b) from t", "FROM"),
        (
            "with recursive r as (select k from t union select k + 1 from r where k < 9) from r",
            "REC",
        ),
        ("pivot t on y in (1) using sum(p) group by x", "PIVOT"),
        ("summarize t", "SUMMARIZE"),
        ("from query('select max(x) from t')", r"query\(\)"),
    ],
)
def test_a_clause_that_crosses_partitions_is_named(parser, sql, clause):
    assert re.search(clause, "; ".join(findings(parser, sql)))


@pytest.mark.parametrize(
    ("sql", "t", "u"),
    [
        ("select T.X, q from t join u using (k)", "kx", "kq"),
        ("select count(*) from t where exists (select * from u where q = p)", "p", "q"),
        ("with c as (select * from t) select p from (from c)", "p", ""),
        ("select a.*, q from t a, u", "kxyp", "q"),
        ("from t semi join u on p = q", "kxyp", "q"),
        ("select p from (select * exclude (t.x) rename (y as z) from t)", "xyp", "xy"),
        ("select p.abs() from t", "p", ""),
        ("select hash(t) from t", "kxyp", ""),
        ("select p from (select distinct * from t)", "kxyp", ""),
        ("select p from (from t order by 2 limit 1)", "kxyp", ""),
        ("select max(columns('x|y')) from t", "kxyp", ""),
        ("select j from t v(i, j)", "kxyp", ""),
        ("select p from t natural join u", "kxyp", "kxyq"),
        ("select #2 from t", "kxyp", "kxyq"),
        ("from query_table('t')", "kxyp", "kxyq"),
    ],
)
def test_used_columns_are_detected(parser, sql, t, u):
    used = used_columns(parser.parse(sql), {name: SCHEMAS[name].names for name in "tu"})
    assert used == {"t": list(t), "u": list(u)}
