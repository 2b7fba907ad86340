"""Seeded time arithmetic over the years 1 to 9999, with Python's ``datetime`` as the oracle.

A time is a number of microseconds from 1970: in UTC if its term is zoned, and otherwise local.
"""

# ruff: noqa: DTZ001, DTZ901 - local times have no zone

import calendar
import operator
import random
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pyarrow as pa

EPOCH = datetime(1970, 1, 1)
MICROSECOND = timedelta(microseconds=1)
DAY = 86_400 * 10**6
LENGTHS = {"microsecond": 1, "millisecond": 10**3, "second": 10**6}
LENGTHS |= {"minute": 60 * 10**6, "hour": 3600 * 10**6, "day": DAY}
MONTHS = {"month": 1, "quarter": 3, "year": 12}
PRECISIONS = {"date": DAY, "s": 10**6, "ms": 10**3, "us": 1, "ns": 1, "text": 1}
ZONES = {name: ZoneInfo(name) for name in ("America/New_York", "Australia/Sydney", "Asia/Kolkata")}
ZONES |= {"UTC": UTC, "-03:30": timezone(timedelta(hours=-3.5))}
COMPARISONS = {"<": operator.lt, "<=": operator.le, "=": operator.eq}
COMPARISONS |= {">": operator.gt, ">=": operator.ge, "<>": operator.ne}


class UndefinedError(Exception):
    """The clocks skip or repeat a local time, which the guide makes an error."""


class Term(NamedTuple):
    text: str
    value: Callable
    is_zoned: bool = False


class Case(NamedTuple):
    text: str
    table: pa.Table
    time_zone: str | None
    expected: list
    may_be_refused: bool
    """Whether it may need daylight saving time after 2099."""


def to_datetime(time):
    return EPOCH + time * MICROSECOND


def to_time(local):
    return (local - EPOCH) // MICROSECOND


def add_months(local, months):
    year, month = divmod(12 * local.year + local.month - 1 + months, 12)
    if not 1 <= year <= 9999:
        raise OverflowError
    return local.replace(year, month + 1, min(local.day, calendar.monthrange(year, month + 1)[1]))


def truncated(local, field):
    midnight = datetime(local.year, local.month, local.day)
    if field in MONTHS:
        return midnight.replace(month=local.month - (local.month - 1) % MONTHS[field], day=1)
    return midnight - timedelta(local.weekday() if field == "week" else 0)


def case_of(seed):
    generator = _Generator(random.Random(seed))
    while True:
        if case := generator.case():
            return case


class _Generator:
    def __init__(self, rng):
        self.rng = rng
        self.zone = rng.choice(list(ZONES))
        self.years = rng.choice([(1950, 2050), (1680, 2260), (1, 9999), (1, 9999)])
        self.anchor = to_time(datetime(rng.randint(1960, 2040), rng.choice([1, 3, 4, 11]), 1))
        self.columns = {}

    def case(self):
        """A query with the rows for which its result is defined, unless there are none."""
        self.columns = {}
        kind = self.rng.choice([self.time, self.time, self.field, self.gap, self.condition])
        term = kind(self.rng.choice([1, 1, 2]))
        rows, expected = [], []
        for _ in range(12):
            row = {name: self.sample(unit) for name, (unit, _) in self.columns.items()}
            try:
                expected.append(term.value(row))
            except (OverflowError, UndefinedError):
                continue
            rows.append(row)
        if not rows:
            return None
        text = f"select {term.text} from t order by n"
        if kind == self.condition:
            text = f"select n from t where {term.text} order by n"
            expected = [number for number, passes in enumerate(expected) if passes]
        arrays = {name: self.array(name, rows) for name in self.columns}
        table = pa.table({"n": range(len(rows)), **arrays})
        may_be_refused = (
            self.zone in ("America/New_York", "Australia/Sydney") and self.years[1] > 2099
        )
        return Case(text, table, self.rng.choice([None, None, self.zone]), expected, may_be_refused)

    def sample(self, unit):
        first, last = self.years
        if unit == "ns":
            first, last = max(first, 1680), min(last, 2260)
        low, high = to_time(datetime(first, 1, 1)), to_time(datetime.max.replace(year=last))
        near = self.anchor + self.rng.choice([-1, 0, 1]) * int(10 ** self.rng.uniform(0, 14))
        time = self.rng.choice([low, high, near, near, near, *[self.rng.randint(low, high)] * 3])
        return time - time % PRECISIONS[unit]

    def array(self, name, rows):
        unit, zone = self.columns[name]
        times = pa.array([row[name] for row in rows], pa.timestamp("us", zone))
        others = {"date": pa.date32(), "text": pa.string()}
        return times.cast(others.get(unit) or pa.timestamp(unit, zone))

    # -- zones

    def local(self, term, row):
        time = to_datetime(term.value(row))
        if not term.is_zoned:
            return time
        instant = time.replace(tzinfo=UTC)
        return time + instant.astimezone(ZONES[self.zone]).utcoffset()

    def from_local(self, local, is_zoned):
        if not is_zoned:
            return to_time(local)
        zone = ZONES[self.zone]
        offsets = {zone.utcoffset(local.replace(fold=fold)) for fold in (0, 1)}
        if len(offsets) > 1:
            raise UndefinedError
        return to_time(local - offsets.pop())

    def locally(self, text, term, change, is_zoned):
        def value(row):
            return self.from_local(change(self.local(term, row)), is_zoned)

        return Term(text, value, is_zoned)

    def pair(self, depth, *, takes_text=True):
        """A timestamp and any time, with the values that they have in their common type."""
        others = [self.time, self.time, self.date, *[self.literal] * takes_text]
        terms = [self.time(depth - 1), self.rng.choice(others)(depth - 1)]
        self.rng.shuffle(terms)
        if not any(term.is_zoned for term in terms):
            return terms
        return [term if term.is_zoned else self.zoned(term.text, term) for term in terms]

    def zoned(self, text, term):
        return self.locally(text, term, lambda local: local, True)

    # -- times

    def column(self, unit, zone=None):
        name = f"c{len(self.columns)}"
        self.columns[name] = unit, zone
        return Term(name, operator.itemgetter(name), zone is not None)

    def literal(self, _depth, prefix=""):
        time = self.sample(self.rng.choice(["date", "s", "us"]))
        return Term(f"{prefix}'{to_datetime(time)}'", lambda _: time)

    def date(self, _depth):
        if self.rng.random() < 0.6:
            return self.column("date")
        time = self.sample("date")
        return Term(f"date '{to_datetime(time).date()}'", lambda _: time)

    def time(self, depth):
        rng = self.rng
        if depth > 0:
            forms = [self.shift, self.truncation, self.choice, self.conversion]
            return rng.choice([*forms, *forms, self.bin, self.plus_gap])(depth)
        if rng.random() < 0.2:
            return self.literal(0, "timestamp ")
        if rng.random() < 0.2:
            term = self.column(rng.choice(["date", "text"]))
            return term._replace(text=f"{rng.choice(['', 'try_'])}cast({term.text} as timestamp)")
        return self.column(rng.choice(["s", "ms", "us", "ns"]), rng.choice([None, self.zone]))

    def shift(self, depth):
        term, field = self.time(depth - 1), self.rng.choice([*LENGTHS, "month", "year"])
        size, sign = int(10 ** self.rng.uniform(0, 3.5)), self.rng.choice("+-")
        text = f"({term.text} {sign} interval '{size} {field}s')"
        count = int(f"{sign}{size}")
        if field in MONTHS:
            months = count * MONTHS[field]
            return self.locally(text, term, lambda local: add_months(local, months), term.is_zoned)
        if field == "day":
            return self.locally(text, term, lambda local: local + timedelta(count), term.is_zoned)
        return Term(text, lambda row: term.value(row) + count * LENGTHS[field], term.is_zoned)

    def truncation(self, depth):
        term = self.rng.choice([self.time, self.time, self.date])(depth - 1)
        field = self.rng.choice([*LENGTHS, *MONTHS, "week"])
        text = f"date_trunc('{field}', {term.text})"
        if LENGTHS.get(field, DAY) == DAY:
            return self.locally(text, term, lambda local: truncated(local, field), term.is_zoned)

        def value(row):
            # Local mean times, before about 1900, have offsets with seconds.
            time = to_time(self.local(term, row)) if field == "hour" else term.value(row)
            return term.value(row) - time % LENGTHS[field]

        return Term(text, value, term.is_zoned)

    def bin(self, depth):
        term, field = self.time(depth - 1), self.rng.choice(["second", "hour", "day", "month"])

        def value(row):
            time = term.value(row)
            if field == "month":
                return to_time(truncated(to_datetime(time), "quarter"))
            return time - time % (3 * LENGTHS[field])

        return Term(f"date_bin(interval '3 {field}s', {term.text})", value, term.is_zoned)

    def choice(self, depth):
        left, right = self.pair(depth)
        forms = {
            "greatest({}, {})": max,
            "least({}, {})": min,
            "coalesce({}, {})": operator.itemgetter(0),
            "case when n < 0 then {} else {} end": operator.itemgetter(1),
        }
        form, choose = self.rng.choice(list(forms.items()))
        text = form.format(left.text, right.text)
        return Term(text, lambda row: choose([left.value(row), right.value(row)]), left.is_zoned)

    def conversion(self, depth):
        term = self.time(depth - 1)
        if term.is_zoned:
            return self.locally(f"cast({term.text} as timestamp)", term, lambda local: local, False)
        return self.zoned(f"({term.text} at time zone '{self.zone}')", term)

    def plus_gap(self, depth):
        term, gap = self.time(0), self.difference(depth)
        text = f"({term.text} + {gap.text})"
        return Term(text, lambda row: term.value(row) + gap.value(row), term.is_zoned)

    # -- numbers and conditions

    def field(self, depth, fields=("year", "month", "day", "hour", "minute", "second")):
        term, field = self.time(depth - 1), self.rng.choice(fields)
        text = f"extract({field} from {term.text})"
        return Term(text, lambda row: getattr(self.local(term, row), field))

    def difference(self, depth):
        left, right = self.pair(depth, takes_text=False)
        return Term(f"({left.text} - {right.text})", lambda row: left.value(row) - right.value(row))

    def gap(self, depth):
        gap, field = self.difference(depth), self.rng.choice([*LENGTHS, "epoch", "epoch", None])
        if field is None:
            return gap

        def value(row):
            length = gap.value(row)
            if field == "epoch":
                return length / 10**6
            period = {"day": 2**63, "hour": DAY, "minute": LENGTHS["hour"]}.get(field, 60 * 10**6)
            return abs(length) % period // LENGTHS[field] * (-1 if length < 0 else 1)

        return Term(f"extract({field} from {gap.text})", value)

    def condition(self, depth):
        symbol, compare = self.rng.choice(list(COMPARISONS.items()))
        number = self.rng.choice([1, 1677, 1678, 2000, 2261, 2262, 9999])
        kind = self.rng.choice(["times", "times", "times", "year", "interval", "gaps"])
        if kind == "times":
            left, right = self.pair(depth)
        elif kind == "year":
            left, right = self.field(depth, ["year"]), Term(str(number), lambda _: number)
        elif kind == "gaps":
            left, right = self.difference(1), self.difference(1)
        else:
            left = self.difference(depth)
            right = Term(f"interval '{number} days'", lambda _: number * DAY)
        text = f"{left.text} {symbol} {right.text}"
        return Term(text, lambda row: compare(left.value(row), right.value(row)))
