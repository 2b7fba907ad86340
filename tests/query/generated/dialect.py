"""Where DuckDB must be asked in other words. The guide has the same list; nothing else differs.

A query is one text, in which ``«ours¦DuckDB's»`` marks each difference.
"""

import re

SETTINGS = ["set default_null_order = 'nulls_last_on_asc_first_on_desc'"]


def _either(ours, theirs):
    return f"«{ours}¦{theirs}»"


def quotient(a, b):
    """Integer division truncates."""
    return f"({a} {_either('/', '//')} {b})"


def double(literal):
    """A literal with a point is a double."""
    return f"{literal}{_either('', '::double')}"


def to_integer(value):
    """A cast to an integer truncates."""
    return f"cast({_either('', 'trunc')}({value}) as bigint)"


def plus_days(date, interval):
    """A date plus days or months is a date."""
    return f"({date} + {interval}){_either('', '::date')}"


def alias(name, value):
    """Within an expression of ORDER BY, an alias hides a column."""
    return _either(name, value)


def extreme(name, a, b):
    """Not dialect: in DuckDB, ``least`` and ``greatest`` of intervals contradict ``<``."""
    function = {"least": "list_min", "greatest": "list_max"}[name]
    return f"{_either(f'{name}(', f'{function}([')}{a}, {b}{_either(')', '])')}"


def key_in_having(key):
    """Not dialect: DuckDB lets an alias hide a column even within a key, which SQL does not."""
    return _either(key, f"min({key})")


def texts(query):
    """For Laminar, and for DuckDB."""
    return tuple(re.sub("«(.*?)¦(.*?)»", side, query) for side in (r"\1", r"\2"))
