"""Shortens DataFusion's reason for refusing a query, and adds what to write instead.

For example, ``Invalid function 'explode'`` is followed by ``write unnest(list)``.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

from laminar.query.corrections.binding.fields import remedy_for

REASON_CHARACTERS_MAX: Final = 400

_DISAGREE: Final = "dialects disagree on it; "

# Each key lists functions of other dialects, separated by spaces.
_FUNCTION_REMEDIES: Final = {
    "datediff date_diff timestampdiff timestamp_diff age": (
        f"{_DISAGREE}write later::date - earlier::date for days, or "
        "extract(epoch from later - earlier) for seconds"
    ),
    "months_between": (
        f"{_DISAGREE}write 12 * (year(later) - year(earlier)) + month(later) - month(earlier) "
        "for calendar months"
    ),
    "dateadd timestampadd timestamp_add": f"{_DISAGREE}write day + 3, or ts + interval '3 hours'",
    "dayofweek day_of_week weekday isodow": (
        f"{_DISAGREE}write extract(dow from day) for Sunday as 0, or extract(isodow from day) for "
        "Monday as 1"
    ),
    "week": f"{_DISAGREE}write weekofyear(day) for the ISO week",
    "monthname": f"{_DISAGREE}write to_char(day, '%B')",
    "dayname": f"{_DISAGREE}write to_char(day, '%A')",
    "len size": f"{_DISAGREE}write length(text) or array_length(list)",
    "split string_split": f"{_DISAGREE}write string_to_array(text, ',') for a plain separator",
    "regexp_extract regexp_substr": f"{_DISAGREE}write regexp_match(text, pattern)[1]",
    "isnull": f"{_DISAGREE}write value IS NULL, or coalesce(value, other)",
    "variance std": f"{_DISAGREE}write var_samp, var_pop, stddev_samp or stddev_pop",
    "strftime format_date format_timestamp": "write to_char(value, '%Y-%m-%d')",
    "parse_date": "write to_date(text, '%Y-%m-%d')",
    "strptime str_to_date parse_timestamp": "write to_timestamp(text, '%Y-%m-%d')",
    "epoch": "write extract(epoch from value)",
    "unix_timestamp": "write to_unixtime(value)",
    "getdate sysdate": "write now()",
    "curdate": "write current_date",
    "list": "write array_agg(value)",
    "collect_list": "write array_agg(value) FILTER (WHERE value IS NOT NULL)",
    "collect_set": "write array_agg(DISTINCT value) FILTER (WHERE value IS NOT NULL)",
    "group_concat listagg": "write string_agg(text, ',' ORDER BY key)",
    "first": "write first_value(value ORDER BY key)",
    "last": "write last_value(value ORDER BY key)",
    "quantile": f"{_DISAGREE}write percentile_cont(value, 0.5) to interpolate between values",
    "percentile percentile_approx approx_percentile approx_quantile": (
        "write percentile_cont(value, 0.5) or approx_percentile_cont(value, 0.5)"
    ),
    "explode": "write unnest(list)",
    "locate charindex": "write position(part IN text)",
    "regexp_matches regexp_contains": "write regexp_like(text, pattern)",
    "typeof": "write arrow_typeof(value)",
}

# Each key is a regular expression for an error. The first that matches applies.
_ERROR_REMEDIES: Final = {
    r"(?i)found: pivot\b": remedy_for("Pivot"),
    r"(?i)found: unpivot\b": remedy_for("Unpivot"),
    "(?i)Expected: (MATCH_CONDITION|JOIN, found: left)": remedy_for("AsOf"),
    r"(?i)found: exclude\b": "a frame has no EXCLUDE: subtract the row, or combine two frames",
    r"(?i)found: system_time\b": "choose the version of a table in its input",
    r"(?i)found: materialized\b": "remove MATERIALIZED, or use CREATE TABLE … AS in a context",
    "Unsupported (OFFSET|LIMIT) expression": "write a number, or use QUALIFY row_number()",
    r"Timestamp.* [-+] Int": "add an interval to a timestamp, or cast it to a date",
    r"No field named all\.": "ORDER BY ALL is not supported: list the columns, or their positions",
    r"interval argument|Interval.* [*/] .*Invalid interval|\* Interval": (
        "write day + n for days, or (n || ' hours')::interval"
    ),
    "keyword: DIV|Operator DIV": "write /, which truncates integers",
    "table function '(read|parquet|delta|iceberg)_": "pass the files as an input",
    r"table '.*' not found": "a query reads only the tables in its inputs",
    "Unsupported SQL type": (
        "use BOOLEAN, INT, BIGINT, DOUBLE, DECIMAL(p, s), VARCHAR, BYTEA, DATE, TIME, TIMESTAMP or "
        "INTERVAL"
    ),
    "only support Literal": "pass a constant as this argument",
    "This feature is not implemented|Unsupported ast node": (
        "write it in another way, or as a Python function in udfs"
    ),
}
_SIMILARITY_MIN: Final = 0.8


def with_remedy(reason: str, functions: Collection[str]) -> str:
    """Shorten ``reason`` and append advice. ``functions`` are the names that a query can call."""
    if unknown := re.search(r"Invalid function '([^']*)'", reason):
        return f"{reason[: unknown.end()]}: {_function_remedy(unknown[1], functions)}"
    short_reason = _shorten(reason)
    for pattern, remedy in _ERROR_REMEDIES.items():
        if re.search(pattern, reason):
            return f"{short_reason.rstrip('.')}; {remedy}"
    return short_reason


def _function_remedy(name: str, functions: Collection[str]) -> str:
    for names, remedy in _FUNCTION_REMEDIES.items():
        if name in names.split():
            return remedy
    if name in functions:
        return "a window function requires OVER (…), and other functions cannot have it"
    # A longer or shorter word, such as sha384 for sha3, is another function and no misspelling.
    candidates = [function for function in functions if abs(len(function) - len(name)) <= 1]
    advice = "use one of DataFusion's functions, or pass a Python function in udfs"
    if similar := get_close_matches(name, candidates, n=1, cutoff=_SIMILARITY_MIN):
        return f"if this is no misspelling of {similar[0]}, {advice}"
    return advice


def _shorten(reason: str) -> str:
    """Remove Rust's debug output of a token, syntax tree or plan, and the end of a long list."""
    text = re.sub(r'Word\(Word \{ value: \\?"(\w+).*', r"\1", reason)
    text = re.sub(r"(?s)(\b[A-Z]\w*)[\w(\[]* \{ \w+: .*", r"\1", text)
    if len(text) > REASON_CHARACTERS_MAX:
        whole_words = text[:REASON_CHARACTERS_MAX].rpartition(" ")[0]
        return f"{whole_words} …"
    return text
