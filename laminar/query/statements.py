"""The statements that a context accepts. All of a call are checked before the first one runs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from laminar.errors import ConfigError, QueryError
from laminar.query.corrections.algebra.expressions import quoted, string
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.fields import check_statement
from laminar.query.corrections.faults import UncheckedError

_CHANGES: Final = ("CreateView", "CreateTable", "Drop")
_QUERIES: Final = ("Query", "Explain", "ExplainTable", "")
_DESCRIBE: Final = re.compile(r"(?is)(?>\s|--[^\n]*|/\*.*?\*/)*+desc(?:ribe)?\b")
_EXPLAIN_ANALYZE: Final = re.compile(
    r"(?is){space}*+explain{space}++analy[sz]e\b({space}++verbose\b)?".format(
        space=r"(?>\s|--[^\n]*|/\*.*?\*/)"
    )
)
_REWRITE: Final = "compute the new rows with CREATE OR REPLACE TABLE name AS SELECT"
_REMEDIES: Final = {
    **dict.fromkeys(("Insert", "Update", "Delete", "Merge", "Truncate", "AlterTable"), _REWRITE),
    "Copy": "write the result of a query with out",
    "Set": "pass time_zone or params to the call",
    "ShowColumns": "use DESCRIBE",
}


class Statement(NamedTuple):
    """``kind`` is the parser's. It is empty for text that DataFusion must run or explain."""

    text: str
    kind: str = ""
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
        """Otherwise it changes the tables and views."""
        return self.kind not in _CHANGES

    @property
    def stores_rows(self) -> bool:
        """Whether it creates a table or a materialized view."""
        return self.kind == "CreateTable" or (
            self.kind == "CreateView" and self.tree["materialized"]
        )

    @property
    def query(self) -> str:
        """The query of ``CREATE … AS``, after white space that keeps its lines and columns."""
        for word in re.finditer(r"(?i)\bas\b", self.text):  # it may be in a name or a comment
            heading = self.text[: word.end()]
            probe = Statement.of(f"{heading} select 1")
            if probe.tree and probe.tree["query"]:
                return syntax.blank(heading) + self.text[word.end() :]
        raise QueryError("invalid query: write CREATE TABLE name AS, and then a query")


def checked_statements(text: str) -> list[Statement]:
    """Raises :class:`~laminar.errors.QueryError`."""
    statements = list(map(Statement.of, syntax.split(text)))
    for statement in statements:
        _, kind, tree = statement
        if kind in (*_CHANGES, "ShowTables"):
            check_statement(kind, tree)
        elif kind not in _QUERIES:
            others = "a context has CREATE and DROP of tables and views, SHOW TABLES and DESCRIBE"
            remedy = _REMEDIES.get(kind, others)
            syntax.refuse(tree, f"{syntax.keywords(kind)} is not supported: {remedy}")
        if statement.has_result and statement is not statements[-1]:
            syntax.refuse(tree, "only CREATE and DROP can precede the query: use another call")
    if any(statement.stores_rows for statement in statements):
        try:
            syntax.parse(statements[-1].text)
        except UncheckedError as error:  # DataFusion would report it once those rows are stored
            raise QueryError(f"invalid query: {error}") from error
    return statements


def described_query(text: str) -> str | None:
    """The query whose columns ``text`` asks for, if it is a ``DESCRIBE`` statement."""
    if not (heading := _DESCRIBE.match(text)):
        return None
    _, kind, tree = Statement.of(text)
    if kind:
        check_statement(kind, tree)
    if kind == "ExplainTable":
        return all_of(syntax.defined_name(tree["table_name"]))
    return syntax.blank(heading[0]) + text[heading.end() :]


def analyzed_script(text: str, *, has_out: bool) -> str | None:
    """``text`` without the ``EXPLAIN ANALYZE`` before its last statement; None if it has none."""
    if not re.search(r"(?i)analy[sz]e", text):
        return None
    last = syntax.split(text)[-1]
    if not (heading := _EXPLAIN_ANALYZE.match(last)):
        return None
    if has_out:
        raise ConfigError("EXPLAIN ANALYZE discards the result: omit out, or use report instead")
    start = len(last) - len(last.lstrip())
    return text[:start] + syntax.blank(heading[0][start:]) + text[heading.end() :]


def all_of(name: str) -> str:
    """The query for all rows of a table or view."""
    return f"select * from {quoted(name)}"


def listing(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """The query whose result is these rows of text."""
    literals = (", ".join(string(value).key for value in row) for row in rows or [columns])
    values = ", ".join(f"({row})" for row in literals)
    return f"select * from (values {values}) listed({', '.join(columns)}) limit {len(rows)}"
