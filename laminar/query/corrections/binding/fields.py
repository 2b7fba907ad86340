"""Refuses syntax that is parsed, but that neither the binder nor DataFusion would apply.

The parser accepts the clauses of many dialects. Invariant: a field of its tree that has a value is
in :data:`HONOURED` or :data:`WITHOUT_EFFECT`, is ignored with a note, or the statement is refused.
A field that a later parser adds is therefore refused until it is listed.

For example, ``SELECT * FROM t PREWHERE k = 1`` sets the field ``prewhere``, which is in neither
list. The query is refused with "PREWHERE is not supported: use WHERE".
"""

from __future__ import annotations

import re
from typing import Final

from laminar.query.corrections.binding.syntax import (
    SCHEMAS,
    Node,
    names_of,
    nodes,
    position,
    refuse,
    variant,
)

HONOURED: Final = frozenset(
    """access_chain additional_elements alias args array_exprs asc body clauses column_name columns
    compare_op condition conditions cte_tables data_type distinct duplicate_treatment elem
    else_result end_bound entries escape_char expr fetch field field_name field_type filter
    first_element from group_by having high in index items join_operator joins key kind lateral
    leading_field left limit limit_clause list low lower_bound name named_window negated
    null_treatment nulls_first offset op operand opt_except opt_exclude opt_replace options order_by
    over overlay_for overlay_from overlay_what partition_by pattern projection qualify quantity
    query quote_style recursive relation result right root rows sample selection set_quantifier
    start_bound stride subquery substring_for substring_from table_with_joins time_zone timestamp
    trim_characters trim_what trim_where unit units upper_bound value values window_frame
    window_name with within_group arg operator""".split()  # noqa: SIM905
)
"""The query fields that the binder applies."""

WITHOUT_EFFECT: Final = frozenset(
    """as_keyword case_token closing_paren_token end_token explicit explicit_row flavor is_some
    modifier named parenthesized select_token shorthand span special syntax uses_odbc_syntax
    value_keyword wildcard_token window_before_qualify with_token
    distribute_by global index_hints interpolate locks materialized optimizer_hint length
    """.split()  # noqa: SIM905
)
"""The fields that change no row: details of spelling, hints, locks, a text type's length, and
``INTERPOLATE``, which applies only to the rows of ``WITH FILL``."""

_IGNORED_WITH_NOTE: Final = {
    "format_clause": "FORMAT is ignored: --json and output_format choose the format of a result",
    "settings": "SETTINGS is ignored: it configures another engine",
    "to": "TO is ignored: a view writes to no table",
}
"""The fields that change no row, but ask for something that does not happen."""

_CHECKED_WHOLE: Final = WITHOUT_EFFECT | {*_IGNORED_WITH_NOTE, "with_hints"}

_HARMLESS_SETTINGS: Final = re.compile(
    r"""max_(\w+_)?threads | priority | os_thread_priority | workload
    | max_memory_usage(_for_\w+)? | max_bytes_(ratio_)?before_external_(group_by|sort)
    | max_execution_time | (connect|receive|send|lock_acquire)_timeout
    | (max|min)_(\w+_)?block_size(_rows|_bytes)? | preferred_block_size_bytes
    | max_read_buffer_size | max_query_size | max_network_bandwidth
    | log_\w+ | send_logs_level | send_progress_in_http_headers
    | use_\w+_cache | enable_\w+_cache | query_cache_(ttl|min_query_duration|min_query_runs)
    | optimize_(read_in_order|aggregation_in_order|move_to_prewhere) | use_skip_indexes
    | join_algorithm | compile_expressions | load_balancing | readonly""",
    re.VERBOSE,
)
"""The settings of ClickHouse that only tune how a query runs. Any other may change its rows."""

_STATEMENT_FIELDS: Final = {
    "CreateView": """name columns query or_replace or_alter if_not_exists name_before_not_exists
        materialized temporary secure comment with_no_schema_binding params options cluster_by
        to""",
    "CreateTable": "name query or_replace if_not_exists temporary",
    "Drop": "object_type names if_exists cascade restrict purge temporary",
    "ShowTables": "",
    "ExplainTable": "table_name describe_alias has_table_keyword hive_format",
    "Explain": "statement describe_alias",
}
"""The fields that each statement may have. All tables and views are temporary and private."""

_COLUMN_DESCRIPTIONS: Final = ("Comment", "Options", "Tags", "Null", "NotNull")
"""The options of a view's column that change no value, unlike a collation."""

_WRITE_FILES: Final = "write files with out, which has options for their format and layout"
_REFUSED_FIELDS: Final = {
    "any": ("LIKE ANY", "join the patterns with OR"),
    "array": ("a cast to type ARRAY", "write type[]"),
    "bucket": ("a repeatable sample", "filter by md5() of a key"),
    "cluster_by": ("CLUSTER BY", "use ORDER BY, or out with sort_by"),
    "columns": ("a list of columns", "write CREATE TABLE name AS SELECT, with casts and aliases"),
    "connect_by": ("CONNECT BY", "use WITH RECURSIVE"),
    "exclude": ("EXCLUDE in this place", "write EXCLUDE directly after *"),
    "external": ("an external table", "pass it as an input, or use context.register"),
    "for_clause": ("FOR JSON or FOR XML", "use --json, or out"),
    "format": ("FORMAT", "use to_char, to_date or to_timestamp"),
    "hive_distribution": ("PARTITIONED BY", _WRITE_FILES),
    "hive_formats": ("STORED AS or LOCATION", _WRITE_FILES),
    "into": ("SELECT INTO", "use CREATE TABLE name AS SELECT in a context, or out"),
    "json_path": ("a path in a table name", "use unnest"),
    "last_field": ("an interval with TO", "write it like interval '1 year 2 months'"),
    "lateral_views": ("LATERAL VIEW", "use CROSS JOIN unnest(list)"),
    "limit_by": ("LIMIT BY", "use QUALIFY row_number() OVER (PARTITION BY …) <= n"),
    "opt_ilike": ("ILIKE after *", "list the columns"),
    "opt_rename": ("RENAME after *", "list the columns"),
    "parameters": ("a second list of arguments", "put all arguments in one list"),
    "params": ("a lambda function", "unnest the list, or pass a Python function in udfs"),
    "partition_by": ("PARTITION BY", _WRITE_FILES),
    "partitions": ("PARTITION", "use WHERE"),
    "percent": (
        "FETCH with a percentage",
        "use QUALIFY row_number() OVER (…) <= ceil(count(*) OVER () * n / 100.0)",
    ),
    "pipe_operators": ("the pipe operator |>", "write each step as a CTE or a subquery"),
    "prewhere": ("PREWHERE", "use WHERE"),
    "seed": ("a repeatable sample", "filter by md5() of a key"),
    "show_options": ("a filter of SHOW TABLES", "filter its result"),
    "sort_by": ("SORT BY", "use ORDER BY, or out with sort_by"),
    "table_options": ("a table with options", _WRITE_FILES),
    "top": ("TOP", "use LIMIT"),
    "value_table_mode": ("SELECT AS", "use named_struct"),
    "version": ("a table version", "choose it in the input"),
    "with_fill": ("WITH FILL", "join with generate_series"),
    "with_hints": ("a table with options", "choose them in the input"),
    "with_offset": ("WITH OFFSET", "use row_number()"),
    "with_ordinality": ("WITH ORDINALITY", "use row_number()"),
    "with_ties": ("FETCH with ties", "use QUALIFY rank()"),
}
"""For a field of the tree, the construct that the user wrote and what to write instead."""

_REFUSED_VARIANTS: Final = {
    "AsOf": ("ASOF JOIN", "use a LATERAL subquery with ORDER BY and LIMIT 1"),
    "Collate": ("COLLATE", "compare or sort by lower(text)"),
    "Convert": ("CONVERT", "use CAST(value AS type)"),
    "InUnnest": ("IN UNNEST", "use value = ANY(list)"),
    "JsonAccess": ("a JSON path", "read the field of a struct as value.field"),
    "JsonTable": ("JSON_TABLE", "pass the JSON as an input, and use unnest"),
    "MatchRecognize": ("MATCH_RECOGNIZE", "use lag and lead, or map_partitions"),
    "Pivot": ("PIVOT", "write sum(value) FILTER (WHERE key = 'a') AS a for each column"),
    "RLike": ("RLIKE or REGEXP", "use regexp_like(text, pattern)"),
    "Separator": ("SEPARATOR", "use string_agg(text, ',')"),
    "Unpivot": (
        "UNPIVOT",
        "select unnest(['a', 'b']) and unnest([a, b]) side by side, then filter out nulls",
    ),
}
"""For an unsupported variant of an enum, the construct and what to write instead."""


def check_statement(kind: str, body: Node) -> list[str]:
    """Return notes on the clauses of a statement that are ignored.

    Raises :class:`~laminar.errors.QueryError` if ignoring one could change the rows.
    """
    if kind == "Query":
        return _check_query(body, statement=body)
    accepted_fields = _STATEMENT_FIELDS[kind].split()
    for field, value in body.items():
        if field not in accepted_fields and _has_value(value):
            _refuse_field(field, [value, body])
    for column in body.get("columns", ()):
        _, options = variant(column["options"] or {"None": []})
        if any(variant(option)[0] not in _COLUMN_DESCRIPTIONS for option in options):
            _refuse_field("column_options", [column])
    notes = _check_query(body.get("query"), statement=body)
    if kind == "CreateView":
        if body["to"]:
            notes.append(_IGNORED_WITH_NOTE["to"])
        *schema, name = names_of(body["name"])
        if tuple(schema) not in SCHEMAS:
            notes.append(f"the schema {schema[-1]} is ignored: the view is named {name}")
    return notes


def remedy_for(variant: str) -> str:
    """Return the message that refuses a construct, given its name in the parser (``Pivot``)."""
    construct, remedy = _REFUSED_VARIANTS[variant]
    return f"{construct} is not supported: {remedy}"


def _has_value(value: Node) -> bool:
    """Whether a field differs from what the parser gives it when its clause is absent."""
    if isinstance(value, dict):
        return any(_is_variant_name(key) or _has_value(inner) for key, inner in value.items())
    return bool(value) and value not in ("None", "NONE")


def _is_variant_name(key: str) -> bool:
    return key[0].isupper()


def _check_query(query: Node, statement: Node) -> list[str]:
    notes = []
    for node in nodes(query, without=_CHECKED_WHOLE):
        for field, value in node.items():
            if field in _REFUSED_VARIANTS:
                refuse(value, remedy_for(field))
            if field in HONOURED or field in WITHOUT_EFFECT or _is_variant_name(field):
                continue
            if not value or value == "None":
                continue  # the clause is absent
            if field == "settings":
                _check_settings(value)
            if field in _IGNORED_WITH_NOTE:
                notes.append(_IGNORED_WITH_NOTE[field])
            elif field != "with_hints" or not all(map(_is_hint, value)):
                _refuse_field(field, [value, node, statement])
    return notes


def _check_settings(settings: list[Node]) -> None:
    for setting in settings:
        name = setting["key"]["value"]
        if not _HARMLESS_SETTINGS.fullmatch(name.lower()):
            remedy = "remove it, and write any effect on the rows in SQL"
            refuse(setting, f"SETTINGS {name} is not supported: {remedy}")


def _is_hint(option: Node) -> bool:
    """Whether a table option is a lock or an access path, such as ``NOLOCK`` or ``INDEX(i)``."""
    if "Identifier" in option:
        return True
    words = (node["value"] for node in nodes(option) if "quote_style" in node)
    return next(words, "").lower() in ("index", "forceseek")


def _refuse_field(field: str, locations: list[Node]) -> None:
    """Refuse a field, and point the error at the first of ``locations`` that has a position."""
    construct, remedy = _REFUSED_FIELDS.get(field, (field.replace("_", " ").upper(), "remove it"))
    refuse(next(filter(position, locations), None), f"{construct} is not supported: {remedy}")
