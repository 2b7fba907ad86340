"""Parses and checks the statements of a call to ``Context.sql``.

A call has any number of ``CREATE`` and ``DROP`` statements, and may end with one that has a result.
All are checked before the first runs. Text that is removed from a statement is replaced by white
space, so that the positions in errors still refer to what the user wrote.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from laminar.errors import ConfigError, QueryError
from laminar.query.corrections.algebra.expressions import quoted, string
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.fields import check_statement
from laminar.query.corrections.faults import UncheckedError
from laminar.support.option_names import spell

_DDL_KINDS: Final = ("CreateView", "CreateTable", "Drop")
_QUERY_KINDS: Final = ("Query", "Explain", "ExplainTable", "")

_SPACE: Final = r"(?>\s|--[^\n]*|/\*.*?\*/)"
"""Matches white space or a comment."""
_DESCRIBE: Final = re.compile(rf"(?is){_SPACE}*+desc(?:ribe)?\b")
_EXPLAIN: Final = re.compile(
    rf"(?is){_SPACE}*+explain\b(?P<analyze>{_SPACE}++analy[sz]e\b)?({_SPACE}++verbose\b)?"
)

_DEFAULT_REMEDY: Final = (
    "a context has CREATE and DROP of tables and views, SHOW TABLES and DESCRIBE"
)
_REMEDIES: Final = {
    **dict.fromkeys(
        ("Insert", "Update", "Delete", "Merge", "Truncate", "AlterTable"),
        "compute the new rows with CREATE OR REPLACE TABLE name AS SELECT",
    ),
    "Copy": "write the result of a query with out",
    "Set": "pass time_zone or params to the call",
    "ShowColumns": "use DESCRIBE",
}


class Statement(NamedTuple):
    """One SQL statement and its syntax tree."""

    text: str
    kind: str = ""
    """The parser's name, such as ``CreateView``. Empty for text that is left to DataFusion."""
    tree: syntax.Node = None

    @classmethod
    def of(cls, text: str) -> Statement:
        """Parse one statement."""
        try:
            return cls(text, *syntax.parse_statement(text))
        except UncheckedError:
            return cls(text)

    @property
    def has_result(self) -> bool:
        """Whether the statement returns rows, instead of changing the tables and views."""
        return self.kind not in _DDL_KINDS

    @property
    def stores_rows(self) -> bool:
        """Whether the statement creates a table or a materialized view."""
        if self.kind == "CreateView":
            return bool(self.tree["materialized"])
        return self.kind == "CreateTable"

    @property
    def query(self) -> str:
        """The query of ``CREATE … AS``, after white space that keeps its lines and columns."""
        # AS may also occur in a name or a comment. The keyword is the one that a query can follow.
        for word in re.finditer(r"(?i)\bas\b", self.text):
            heading = self.text[: word.end()]
            probe = Statement.of(f"{heading} select 1")
            if probe.tree and probe.tree["query"]:
                return syntax.blank(heading) + self.text[word.end() :]
        raise QueryError("invalid query: write CREATE TABLE name AS, and then a query")


def checked_statements(text: str) -> list[Statement]:
    """Split ``text`` into statements. Raises ``QueryError`` unless a context can run them all."""
    statements = list(map(Statement.of, syntax.split(text)))
    for statement in statements:
        _, kind, tree = statement
        if kind in _DDL_KINDS or kind == "ShowTables":
            check_statement(kind, tree)
        elif kind not in _QUERY_KINDS:
            remedy = _REMEDIES.get(kind, _DEFAULT_REMEDY)
            syntax.refuse(tree, f"{syntax.keywords(kind)} is not supported: {remedy}")
        if statement.has_result and statement is not statements[-1]:
            syntax.refuse(tree, "only CREATE and DROP can precede the query: use another call")
    if any(statement.stores_rows for statement in statements):
        try:
            syntax.parse(statements[-1].text)
        except UncheckedError as error:  # DataFusion would report it only after the rows are stored
            raise QueryError(f"invalid query: {error}") from error
    return statements


def described_query(text: str) -> str | None:
    """The query whose columns ``text`` asks for, if it is a ``DESCRIBE`` statement."""
    heading = _DESCRIBE.match(text)
    if heading is None:
        return None
    _, kind, tree = Statement.of(text)
    if kind:
        check_statement(kind, tree)
    if kind == "ExplainTable":
        return select_all(syntax.defined_name(tree["table_name"]))
    return syntax.blank(heading[0]) + text[heading.end() :]


def strip_explain(text: str, *, has_out: bool) -> tuple[str, Literal["explain", "analyze"] | None]:
    """Remove ``EXPLAIN`` or ``EXPLAIN ANALYZE`` from the last statement, and say which it was."""
    if not re.search(r"(?i)explain", text):
        return text, None
    statements = syntax.split(text)  # padded, so their offsets are those of ``text``
    heading = _EXPLAIN.match(statements[-1]) if statements else None
    if heading is None:
        return text, None
    if has_out:
        raise ConfigError(
            f"EXPLAIN discards the result: omit {spell('--out')} and {spell('--table')}, or use "
            f"{spell('--report')} instead"
        )
    start = len(heading[0]) - len(heading[0].lstrip())
    stripped = text[:start] + syntax.blank(heading[0][start:]) + text[heading.end() :]
    return stripped, "analyze" if heading["analyze"] else "explain"


def refuse_explain(query: str) -> None:
    """Raise :class:`~laminar.errors.QueryError` for ``EXPLAIN``, whose plan has no stages."""
    if _EXPLAIN.match(query):
        raise QueryError("invalid query: EXPLAIN can only start the last statement of a query")


def select_all(name: str) -> str:
    """The query for all rows of a table or view."""
    return f"select * from {quoted(name)}"


def values_query(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """The query whose result is these rows of text."""
    tuples = []
    for row in rows or [columns]:  # VALUES needs a row; LIMIT 0 then drops it
        literals = ", ".join(string(value).key for value in row)
        tuples.append(f"({literals})")
    values = ", ".join(tuples)
    return f"select * from (values {values}) listed({', '.join(columns)}) limit {len(rows)}"
