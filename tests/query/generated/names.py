"""Random queries in which tables, views, CTEs, aliases and columns all have the same few names."""

from itertools import starmap
from typing import NamedTuple

from tests.query.generated import dialect
from tests.query.generated.operators import DIRECTIONS
from tests.query.generated.tables import INTEGER_COLUMNS

NAMES = INTEGER_COLUMNS
TABLES = {"a": "lookup", "b": "holes"}
"""The names that these queries give to two of the integer tables."""

FORMS = ("(- {})", "(3 - {})", "({} % 2)", "coalesce({}, 2)", "abs({} - 2)")
"""Applying one twice, or to another column, changes the order of the values."""


class Source(NamedTuple):
    text: str
    columns: list
    """Each way to write a column."""
    taken: set
    """The names of its tables and columns, which hide those of an enclosing query."""


def shadowed_query(rng):
    """The statements. The query defines the order of its rows."""
    generator, relations, views = _Generator(rng), dict.fromkeys(TABLES, NAMES), ""
    for name in rng.sample("cd", rng.choice([0, 0, 1, 2])):
        heading, text, columns = generator.definition(name, rng.choice([0, 1]), relations)
        views += f"create view {heading} as {text}; "
        relations[name] = columns
    return views + generator.query(rng.choice([0, 1, 1, 2]), relations, is_ordered=True)[0]


class _Generator:
    def __init__(self, rng):
        self.rng = rng
        self._joins_left, self._subqueries_left = rng.choice([0, 1, 2]), rng.choice([0, 0, 1, 2])

    def definition(self, name, depth, relations):
        """The name with an optional list of columns, the query, and the names of its columns."""
        text, columns = self.query(depth, relations)
        if self.rng.random() < 0.25:
            columns = self.rng.sample(NAMES, len(columns))
            name += f"({', '.join(columns)})"
        return name, text, columns

    def query(self, depth, relations, *, is_ordered=False):
        rng, ctes = self.rng, []
        for name in rng.sample(NAMES, rng.choice([0, 0, 1, 2]) if depth > 0 else 0):
            heading, text, columns = self.definition(name, depth - 1, relations)
            ctes.append(f"{heading} as ({text})")
            relations = {**relations, name: columns}
        names = rng.sample(NAMES, rng.choice([1, 2, 2, 3]))
        make = rng.choice([self._plain, self._grouped] * 3 + [self._distinct_on, self._union])
        text, keys = make(depth, relations, names)
        is_limited = rng.random() < 0.3
        if is_ordered or is_limited or make == self._distinct_on:
            for number, name in enumerate(names, 1) if make != self._distinct_on else ():
                keys.append(rng.choice([name, str(number)]))
            text += f" order by {', '.join(key + rng.choice(DIRECTIONS) for key in keys)}"
        if is_limited:
            text += f" limit {rng.choice('358')}"
        return (f"with {', '.join(ctes)} {text}" if ctes else text), names

    def _value(self, columns):
        return self.rng.choice([*FORMS, "{}", "{}"]).format(self.rng.choice(columns))

    def _items(self, values, names):
        def item(value, name):
            has_name = value.rpartition(".")[2] == name
            return value if has_name and self.rng.random() < 0.7 else f"{value} as {name}"

        return ", ".join(starmap(item, zip(values, names, strict=True)))

    def _plain(self, depth, relations, names):
        rng, source = self.rng, self._source(depth, relations)
        values = [self._value(source.columns) for _ in names]
        rank = f"rank() over (order by {self._value(source.columns)})"
        if rng.random() < 0.15:
            values[-1] = rank
        distinct = rng.choice(["", "", "", "distinct "])
        text = f"select {distinct}{self._items(values, names)} from {source.text}"
        if rng.random() < 0.15:
            text += f" qualify {rank} <= 4 or {rng.choice(source.columns)} = 1"
        position = rng.randrange(len(names))
        keys = [names[position], f"({names[position]})", values[position]]
        keys.append(f"(5 - {dialect.alias(names[position], values[position])})")
        if not distinct:
            visible = [column for column in source.columns if column not in names]
            keys += [rng.choice(source.columns), rank, self._value(visible or ["1 + 1"])]
        return text, rng.sample(keys, rng.choice([1, 1, 2]))

    def _grouped(self, depth, relations, names):
        rng, source = self.rng, self._source(depth, relations)
        key = self._value(source.columns)
        totals = [f"{call}({self._value(source.columns)})" for call in ("min", "max", "count")]
        values = [self._value([key]) if rng.random() < 0.4 else key]
        values += [self._value(totals) for _ in names[1:]]
        spellings = [key, key]
        if values[0] == key:
            spellings += ["1", "(1)", key if names[0] in source.taken else names[0]]
        text = f"select {self._items(values, names)} from {source.text}"
        text += f" group by {rng.choice(spellings)}"
        free = [name for name in names if name not in source.taken]
        if rng.random() < 0.4:
            text += f" having {self._value([dialect.key_in_having(key), *totals, *free])} <> 1"
        keys = [*names, *values, key, self._value([key]), self._value(totals + free)]
        return text, rng.sample(keys, rng.choice([1, 1, 2]))

    def _distinct_on(self, depth, relations, names):
        source = self._source(depth, relations)
        values = [self._value(source.columns) for _ in names]
        key = self.rng.choice([names[0], values[0], self._value(source.columns)])
        # The other keys are expressions, because DataFusion alone panics on a repeated key.
        keys = [key, *(f"({value} + {number})" for number, value in enumerate(values, 1))]
        return f"select distinct on ({key}) {self._items(values, names)} from {source.text}", keys

    def _union(self, depth, relations, names):
        # DuckDB also looks for a sort key among the names of the second branch.
        first, second = (self._source(depth - 1, relations) for _ in range(2))
        left = self._items([self._value(first.columns) for _ in names], names)
        right = ", ".join(f"{self._value(second.columns)} + {at}" for at in range(len(names)))
        operation = self.rng.choice(["union all", "union", "except"])
        return f"select {left} from {first.text} {operation} select {right} from {second.text}", []

    def _factor(self, depth, relations, aliases):
        """The text, the name that qualifies its columns, and those columns."""
        rng = self.rng
        alias = rng.choice(aliases)
        if depth > 0 and rng.random() < 0.5:
            heading, text, columns = self.definition(alias, depth - 1, relations)
            return f"({text}) {heading}", alias, columns
        name = rng.choice(sorted(relations))
        if name in aliases and rng.random() < 0.5:
            return name, name, relations[name]
        return f"{name} {alias}", alias, relations[name]

    def _source(self, depth, relations):
        rng = self.rng
        text, alias, names = self._factor(depth, relations, NAMES)
        columns, plain, taken = [f"{alias}.{name}" for name in names], set(names), {alias, *names}
        if self._joins_left and rng.random() < 0.3:
            self._joins_left -= 1
            right, other, more = self._factor(depth, relations, NAMES.replace(alias, ""))
            condition = f"on {rng.choice(columns)} = {other}.{rng.choice(more)}"
            shared, plain = sorted(plain & set(more)), plain ^ set(more)
            if shared and rng.random() < 0.4:
                condition = f"using ({shared[0]})"
                plain.add(shared[0])
            text += f" {rng.choice(['', '', 'left ', 'full '])}join {right} {condition}"
            columns += [f"{other}.{name}" for name in more]
            taken |= {other, *more}
        elif text.endswith(f") {alias}") and rng.random() < 0.4:
            text, columns = text[:-2], []
        columns += sorted(plain) * 3
        if self._subqueries_left and rng.random() < 0.4:
            text += f" where {self._subquery(depth, relations, columns)}"
        elif rng.random() < 0.25:
            text += f" where {self._value(columns)} <> 1"
        return Source(text, columns, taken)

    def _subquery(self, depth, relations, outer):
        rng = self.rng
        self._subqueries_left -= 1
        text, alias, names = self._factor(depth, relations, NAMES)
        own = [*names, *(f"{alias}.{name}" for name in names)]
        # DuckDB takes the name of a table for a struct, and that of a column for its owner.
        others = [column for column in outer if column != alias and column[0] not in names]
        rows = (
            f"{text} where {rng.choice(own)} {rng.choice(['=', '<='])} {rng.choice(others or own)}"
        )
        value = self._value(outer)
        forms = [
            f"exists (select 1 from {rows})",
            f"{value} in (select {rng.choice(own)} from {rows})",
            f"{value} <= (select max({rng.choice(own)}) from {rows})",
        ]
        return rng.choice(forms)
