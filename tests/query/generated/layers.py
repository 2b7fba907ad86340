"""Random queries on views, CTEs and subqueries that rely on their filter or on their order.

Every layer has the columns of the table ``coded``. Its rows that are not ``valid`` fail each of
the :data:`FALLIBLE` expressions.
"""

from tests.query.generated import dialect
from tests.query.generated.operators import DIRECTIONS, PAGES

COLUMNS = "id, code, qty, n"
FALLIBLE = (
    "cast(code as int)",
    dialect.quotient("n", "qty"),
    dialect.quotient("12", "qty"),
    "(id % qty)",
    "(n + 2)",
    "cast(n as smallint)",
    "day(cast('2026-01-0' || code as date))",
)
FILTERS = (
    "where valid",
    "where code <> 'n/a'",
    "where qty <> 0",
    "where qty > 0 and id <> 5",
    "where try_cast(code as int) is not null",
    "join (select a + 1 as known from lookup) known on qty = known",
    "join lookup on qty = c",
    "where qty in (select c from lookup)",
    "where exists (select 1 from lookup where c = qty)",
    "where id not in (select id from coded where not valid)",
    f"group by {COLUMNS} having bool_and(valid)",
    "qualify min(qty) over (partition by code, qty, n) > 0",
    f"except select {COLUMNS} from coded where qty = 0",
    "order by qty desc, id limit 9",
)


class _Layers:
    def __init__(self, rng):
        self._rng, self._views, self._ctes = rng, [], []

    def named(self, query):
        """The query as something that FROM can read."""
        name = f"layer{len(self._views) + len(self._ctes)}"
        form = self._rng.choice(["view", "cte", "subquery"])
        if form == "subquery":
            return f"({query})"
        if form == "view" and not self._ctes:
            self._views.append(f"create view {name} as {query}; ")
        else:
            self._ctes.append(f"{name} as ({query})")
        return name

    def statements(self, query):
        ctes = f"with {', '.join(self._ctes)} " if self._ctes else ""
        return "".join([*self._views, ctes, query])


def guarded_query(rng):
    """A query that fails if one of its expressions sees a row that is filtered out."""
    layers, value = _Layers(rng), rng.choice(FALLIBLE)
    rows = layers.named(f"select {COLUMNS} from coded {rng.choice(FILTERS)}")
    for _ in range(rng.choice([0, 0, 1, 1, 2])):
        forms = [
            f"select distinct {COLUMNS} from {rows} t",
            f"select * from {rows} t where id <> 7",
            f"select * from {rows} t union all select {COLUMNS} from coded where valid and id < 9",
            f"select min(id) as id, code, qty, n from {rows} t group by code, qty, n",
            f"select max(id) over (partition by code, qty, n) as id, code, qty, n from {rows} t",
            f"select t.* from {rows} t {rng.choice(['', 'left '])}join lookup on qty = a",
        ]
        rows = layers.named(rng.choice(forms))
    if rng.random() < 0.4:
        rows, value = layers.named(f"select *, {value} as computed from {rows} t"), "computed"
    test = rng.choice([f"{value} > 2", f"{value} in (1, 3)", f"({value} < 2 or {value} > 3)"])
    kept, join = rng.choice(["id", "code", "qty"]), rng.choice(["", "left ", "right "])
    unfiltered = "(select code as other_code, qty as other_qty, id as other_id from coded) other"
    forms = [
        *[f"select {kept} from {rows} t where {test}"] * 3,
        f"select {kept}, {value} from {rows} t",
        f"select {kept}, {value} % 5 + id % 2 + n % 2 from {rows} t",
        f"select id, qty, {value} + length(code) + n % 2 from {rows} t",
        f"select {kept}, {value} from {rows} t order by 2, 1 limit 4",
        f"select sum({value}), count(distinct {value}) from {rows} t",
        f"select {value} as grouped from {rows} t group by 1 having grouped > 1",
        f"select id, a from {rows} t {join}join lookup on {value} {rng.choice('=<')} a",
        f"select id, a from {rows} t {join}join lookup on qty = a and {test}",
        f"select id, a from {rows} t, lookup where {value} = a and d = 1",
        f"select id from {rows} t join {unfiltered} on {kept} = other_{kept} where {test}",
        f"select a from lookup where a in (select {value} from {rows} t)",
        f"select id from {rows} t where exists (select 1 from lookup where a = {value})",
        f"select (select count(*) from {rows} t where {test} and qty = a) from lookup",
    ]
    return layers.statements(rng.choice(forms))


def ordered_query(rng):
    """A query whose rows have the order of its innermost layer."""
    layers = _Layers(rng)
    key = rng.choice(["code", "qty", "n", "id % 3", "valid", "- qty"])
    order = f"order by {key}{rng.choice(DIRECTIONS)}, id{rng.choice(DIRECTIONS)}"
    bodies = [
        f"select id, qty from coded {order}",
        f"select id, count(*) as qty from coded group by id, code, qty, n, valid {order}",
        "select id, qty from coded union all select - id, qty from coded order by 2 desc, 1",
        "select distinct id % 7 as id, qty from coded order by qty, id desc",
    ]
    query = f"{rng.choice(bodies)} {rng.choice(['', '', '', *PAGES[2:]])}"
    for _ in range(rng.choice([1, 1, 2, 3])):
        rows = layers.named(query)
        items = rng.choice(["*", "*", "qty as id, id as qty", "- id as id, 1 as qty"])
        conditions = ["id % 4 <> 1", f"id < (select max(id) from {rows} again)"]
        where = f"where {rng.choice(conditions)}" if rng.random() < 0.3 else ""
        query = f"select {items} from {rows} t {where} {rng.choice(['', '', *PAGES[1:]])}"
    if rng.random() < 0.3:
        rows = layers.named(query)
        forms = [
            f"select id, row_number() over (), lag(id) over () from {rows} t",
            f"select id, sum(id) over (rows unbounded preceding) from {rows} t",
            f"select qty, array_agg(id) from {rows} t group by qty order by qty",
            f"select * from (select distinct on (qty) * from {rows} t) first order by qty",
        ]
        query = rng.choice(forms)
    return layers.statements(query)
