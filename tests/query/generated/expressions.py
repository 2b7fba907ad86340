"""Random expressions of a given type."""

import random
from typing import NamedTuple

from tests.query.generated import dialect

SCALARS = ("int", "decimal", "float", "text", "bool", "date", "timestamp", "zoned", "span")
NESTED = ("list", "struct")
COMPARISONS = ("=", "<>", "<>", "<", "<=", ">", ">=", ">=")
SPANS = ["1 day", "24 hours", "3 days", "30 hours", "1 month", "30 days", "40 days", "90 minutes"]
LITERALS = {
    "int": ["0", "1", "2", "3", "5", "(-2)"],
    "decimal": [f"cast('{it}' as decimal(9, 2))" for it in ("0", "1.25", "-2.5", "3")],
    "float": [
        *map(dialect.double, ("0.0", "0.5", "1.0", "3.0", "(-2.25)")),
        *(f"cast('{it}' as double)" for it in ("NaN", "-0.0", "inf")),
    ],
    "text": ["''", "'a'", "'ab'", "'é'", "'it''s'"],
    "bool": ["true", "false"],
    "date": ["date '2024-03-30'", "date '2024-03-31'", "date '2024-04-02'"],
    "timestamp": ["timestamp '2024-03-30 05:30:00'", "timestamp '2024-04-01 00:00:00'"],
    "zoned": ["timestamptz '2024-03-30 23:00:00+00'", "timestamptz '2024-04-01 02:00:00+02'"],
    "span": [f"interval '{it}'" for it in SPANS],
    "list": ["[1, 2]", "[3]"],
    "struct": ["{'x': 1, 'y': 'a'}"],
}


class Style(NamedTuple):
    """What one query is made of."""

    rng: random.Random
    kinds: list
    depths: list
    """Those of its expressions."""


class Expressions:
    """``columns`` are pairs of a text and a type. ``subquery`` makes one of a kind, or None."""

    def __init__(self, style, columns, subquery=None):
        self.rng, self.kinds, self._depths = style
        self.columns, self._subquery = columns, subquery

    def kind(self, among=SCALARS + NESTED):
        """Mostly one that a column has."""
        present = [kind for _, kind in self.columns if kind in among and kind in self.kinds]
        wanted = [kind for kind in self.kinds if kind in among]
        return self.rng.choice(
            present if present and self.rng.random() < 0.8 else wanted or ["int"]
        )

    def column(self, kind):
        found = [text for text, own in self.columns if own == kind]
        if found:
            return self.rng.choice(found)
        if kind == "span":
            return f"({self.column('timestamp')} - {self.literal('timestamp')})"
        if kind == "bool" and (scalars := [it for it in self.columns if it[1] in SCALARS]):
            text, other = self.rng.choice(scalars)
            return f"({text} {self.rng.choice(COMPARISONS)} {self.literal(other)})"
        return self.literal(kind)

    def literal(self, kind):
        return self.rng.choice(LITERALS[kind])

    def value(self, kind, depth=None):
        rng = self.rng
        depth = rng.choice(self._depths) if depth is None else depth
        if self._subquery and rng.random() < 0.12 and (made := self._subquery(self, kind)):
            return made
        if depth <= 0:
            return self.column(kind) if rng.random() < 0.9 else self.literal(kind)

        def of(other=kind):
            return self.value(other, depth - rng.choice([1, 1, 2]))

        if kind not in NESTED and rng.random() < 0.25:
            return rng.choice(self._any_type(kind, of, depth))()
        return rng.choice(getattr(self, f"_{kind}")(of))()

    def condition(self, depth=None):
        return self.value("bool", 1 + self.rng.choice(self._depths) if depth is None else depth)

    def selection(self):
        """A condition that most rows meet, so that few results are empty."""
        first = self.condition()
        forms = [f"({first} or {self.condition()})", f"({first} is not true)"]
        return self.rng.choice([first, *forms, *forms])

    def _any_type(self, kind, of, depth):
        other = self.kind(SCALARS)
        return [
            lambda: f"coalesce({of()}, {of()})",
            lambda: f"nullif({of()}, {self.literal(kind)})",
            lambda: dialect.extreme(self.rng.choice(["greatest", "least"]), of(), of()),
            lambda: f"case when {self.condition(depth)} then {of()} end",
            lambda: f"case when {self.condition(depth)} then {of()} else {of()} end",
            lambda: f"if({self.condition(depth)}, {of()}, {of()})",
            lambda: f"case {of(other)} when {self.literal(other)} then {of()} else {of()} end",
        ]

    def _if(self, kind, *makers):
        return makers if kind in self.kinds else ()

    def _int(self, of):
        field = self.rng.choice(["year", "month", "day", "hour"])
        return [
            lambda: f"({of()} {self.rng.choice('+-*')} {of()})",
            lambda: dialect.quotient(of(), self.rng.choice(["2", "3", f"nullif({of()}, 0)"])),
            lambda: f"({of()} % {self.rng.choice('23')})",
            lambda: f"(- {of()})",
            lambda: f"abs({of()})",
            *self._if("text", lambda: f"length({of('text')})"),
            *self._if("decimal", lambda: dialect.to_integer(of("decimal"))),
            *self._if("date", lambda: f"({of('date')} - {of('date')})"),
            *self._if("timestamp", lambda: f"extract({field} from {of('timestamp')})"),
            *self._if("zoned", lambda: f"extract({field} from {of('zoned')})"),
            *self._if("timestamp", lambda: f"{field}({of('timestamp')})"),
            *self._if("list", lambda: f"array_length({of('list')})"),
            *self._if("list", lambda: _part(of("list"), self.rng.choice("123"))),
            *self._if("struct", lambda: _part(of("struct"), "'x'")),
        ]

    def _decimal(self, of):
        return [
            lambda: f"({of()} {self.rng.choice('+-')} {of()})",
            lambda: f"({of()} * {self.literal('int')})",
            lambda: f"cast({of('int')} as decimal(18, 2))",
            lambda: f"cast({of()} as decimal(18, 1))",
            lambda: f"abs({of()})",
            lambda: f"({of()} % {self.rng.choice('12')})",
        ]

    def _float(self, of):
        return [
            lambda: f"({of()} {self.rng.choice('+-*')} {of()})",
            lambda: f"({of()} / {dialect.double('4.0')})",
            lambda: f"(- {of()})",
            lambda: f"{self.rng.choice(['abs', 'floor', 'ceil'])}({of()})",
            lambda: f"cast({of('int')} as double)",
        ]

    def _text(self, of):
        return [
            lambda: f"({of()} || {of()})",
            lambda: f"{self.rng.choice(['upper', 'lower', 'reverse'])}({of()})",
            lambda: f"substring({of()}, {self.rng.choice('12')}, 2)",
            lambda: f"cast({of('int')} as varchar)",
            *self._if("struct", lambda: _part(of("struct"), "'y'")),
        ]

    def _bool(self, of):
        rng, kind, any_kind = self.rng, self.kind(SCALARS), self.kind()
        op, maybe_not = rng.choice(COMPARISONS), rng.choice(["", "not "])
        local = rng.choice(["date", "timestamp"])
        numbers = [it for it in ("int", "decimal", "float") if it in self.kinds]
        items = [self.literal(kind) for _ in range(rng.choice([1, 2, 5]))]
        items += rng.choice([[], [], [], ["null"], [self.column(kind)]])
        return [
            *[lambda: f"({of(kind)} {op} {self.literal(kind)})"] * 4,
            *[lambda: f"({of(kind)} {op} {of(kind)})"] * 3,
            *[lambda: f"({self.condition(1)} {rng.choice(['and', 'or'])} {of()})"] * 3,
            lambda: f"({of(rng.choice(numbers))} {op} {of(rng.choice(numbers))})",
            lambda: f"(not {self.condition(1)})",
            lambda: f"({of(any_kind)} is {maybe_not}null)",
            lambda: f"({self.condition(1)} is {maybe_not}{rng.choice(['true', 'false'])})",
            lambda: f"({of(any_kind)} is {maybe_not}distinct from {of(any_kind)})",
            lambda: f"({of(kind)} {maybe_not}between {self.literal(kind)} and {of(kind)})",
            lambda: f"({of(kind)} {maybe_not}in ({', '.join(items)}))",
            *self._if(
                "text", lambda: f"({of('text')} {maybe_not}like '{rng.choice(['a%', '_', '%b'])}')"
            ),
            *self._if("date", lambda: f"({of('date')} {op} {of('timestamp')})"),
            *self._if("zoned", lambda: f"({of('zoned')} {op} {self.column(local)})"),
        ]

    def _date(self, of):
        days = f"interval '{self.rng.choice(['1 day', '1 month', '-3 days'])}'"
        return [
            lambda: dialect.plus_days(of(), days),
            lambda: f"cast({of('timestamp')} as date)",
            *self._if("zoned", lambda: f"cast({of('zoned')} as date)"),
        ]

    def _timestamp(self, of):
        return [
            lambda: f"({of()} {self.rng.choice('+-')} {self.literal('span')})",
            lambda: f"date_trunc('{self.rng.choice(['day', 'month', 'hour'])}', {of()})",
            lambda: f"({of('date')} + interval '5 hours')",
            lambda: f"cast({of('date')} as timestamp)",
            *self._if("zoned", lambda: f"cast({of('zoned')} as timestamp)"),
        ]

    def _zoned(self, of):
        # No sum falls into the hour that a change of the clocks omits.
        step = self.rng.choice(["30 hours", "90 minutes"])
        return [
            lambda: f"({of()} {self.rng.choice('+-')} interval '{step}')",
            lambda: f"date_trunc('{self.rng.choice(['day', 'month'])}', {of()})",
        ]

    def _span(self, of):
        return [
            lambda: f"({of('timestamp')} - {of('timestamp')})",
            lambda: (
                f"cast(abs({of('int')}) || ' {self.rng.choice(['days', 'hours'])}' as interval)"
            ),
            lambda: f"case when {self.condition(1)} then {self.literal('span')} else {of()} end",
        ]

    def _list(self, of):
        return [lambda: f"[coalesce({of('int')}, 0), 1]", lambda: f"coalesce({of()}, {of()})"]

    def _struct(self, of):
        return [lambda: f"{{'x': cast({of('int')} as bigint), 'y': {of('text')}}}"]


def _part(value, index):
    return f"{value}[{index}]" if value.replace(".", "").isalnum() else f"({value})[{index}]"
