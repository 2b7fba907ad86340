"""Binds the items of a select list, and the keys that refer to an item by its position."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra.expressions import Column, Expr, quoted
from laminar.query.corrections.binding.scalars import bind, struct_field
from laminar.query.corrections.binding.scopes import Entry, Scope
from laminar.query.corrections.binding.syntax import (
    Node,
    defined_name,
    name_of,
    refuse,
    strip_parentheses,
    text_of,
    variant,
)
from laminar.query.corrections.faults import UNPLANNED_FAULTS, Fault, UncheckedError

_COMPUTED_NAME: Final = re.compile(r"\w\(|\w [-+*/%|]+ \w")
"""Matches DataFusion's name for a value without an alias, such as ``sum(t.x)`` or ``t.a + t.b``."""


def bind_select_item(item: Node, scope: Scope) -> list[Entry]:
    """Bind an item to its output columns. ``*`` and ``unnest`` of a struct can have several."""
    kind, body = variant(item)
    name: str | None
    if kind == "ExprWithAlias":
        _check_digit_separator(body)
        value = bind(body["expr"], scope)
        name = name_of(body["alias"])
    elif kind == "UnnamedExpr":
        value = bind(body, scope)
        name = _implied_name(body, value)
        if name is None and scope.catalog.faults & UNPLANNED_FAULTS:
            # DataFusion normally names such a column, but it cannot plan this query.
            name = text_of(body)
    else:
        return _bind_wildcard(kind, body, scope)

    if value.op == "unnest" and len(value.args) == 1:
        [argument] = value.args
        data_type = scope.catalog.type_of(argument)
        if pa.types.is_struct(data_type):
            return [Entry(None, None, struct_field(argument, field)) for field in data_type.names]
    return [Entry(None, name, value)]


def bind_key(node: Node, scope: Scope) -> Expr:
    """Bind a grouping or sort key: an expression, or the position of a select item.

    DataFusion takes a position in parentheses for a constant, and so does not sort. If ``a`` is
    1, 2, 3, DataFusion returns 1 instead of 3::

        before: SELECT a FROM t ORDER BY (1) DESC LIMIT 1
        after:  SELECT a FROM t ORDER BY a DESC LIMIT 1
    """
    value = bind(node, scope)
    is_position = value.op == "NUMBER" and "Value" in strip_parentheses(node)
    if not is_position:
        return value
    if "Nested" in node:
        scope.catalog.faults.add(Fault.NAMES)
    position = value.key
    if not position.isdecimal() or not 1 <= int(position) <= len(scope.select_items):
        raise UncheckedError(f"no column at position {position}")
    return scope.select_items[int(position) - 1].value


def _check_digit_separator(aliased_item: Node) -> None:
    """Refuse ``SELECT 1_000``, which the parser reads as ``SELECT 1 AS _000``."""
    alias = aliased_item["alias"]["value"]
    if "Value" in aliased_item["expr"] and alias.startswith("_") and alias[1:2].isdigit():
        refuse(aliased_item, "a number cannot contain an underscore: remove it, or quote the alias")


def _implied_name(node: Node, value: Expr) -> str | None:
    """Return the name of an item without an alias. Only a column and ``count(*)`` have one."""
    if not isinstance(value, Column):
        return None
    kind, body = variant(strip_parentheses(node))
    if kind == "Identifier":
        return name_of(body)
    if kind == "CompoundIdentifier":
        return name_of(body[-1])
    if isinstance(value.origin, Expr) and value.origin.key == "count(*)":
        return "count(*)"
    return None


def _bind_wildcard(kind: str, body: Node, scope: Scope) -> list[Entry]:
    """Expand ``*`` or ``table.*``.

    After a join with ``USING``, DataFusion's ``*`` can keep the key of either side. If ``l.k`` is
    1, 2 and ``r.k`` is 2, 3, DataFusion returns the keys NULL, 2 instead of 1, 2::

        before: SELECT * FROM l AS z LEFT JOIN r AS a USING (k)
        after:  SELECT z.k FROM l AS z LEFT JOIN r AS a ON z.k = a.k
    """
    entries = [entry for entry in scope.entries if not entry.is_hidden]
    if any(entry.is_merged for entry in entries):
        scope.catalog.faults.add(Fault.USING)
    if kind == "Wildcard":
        visible_entries = [entry for entry in entries if entry.is_visible]
        return _apply_wildcard_options(visible_entries, body, scope)

    qualifier, options = body
    table = ""
    if "ObjectName" in qualifier:
        table = defined_name(qualifier["ObjectName"])
    table_entries = [entry for entry in entries if entry.table == table]
    if not table_entries:
        raise UncheckedError(f"no table named {table}")
    return _apply_wildcard_options(table_entries, options, scope)


def _apply_wildcard_options(entries: Sequence[Entry], options: Node, scope: Scope) -> list[Entry]:
    """Apply the ``EXCLUDE``, ``EXCEPT`` and ``REPLACE`` that follow a ``*``."""
    names = [entry.name for entry in entries]
    replacements = {}
    if options["opt_replace"]:
        for replacement in options["opt_replace"]["items"]:
            name = _replaced_name(replacement["column_name"], names, scope)
            replacements[name] = bind(replacement["expr"], scope)
    excluded_names = _excluded_names(options)
    unknown_names = excluded_names.difference(names)
    if unknown_names:
        raise UncheckedError(f"no column named {unknown_names.pop()}")

    items = []
    for entry in entries:
        if entry.name not in excluded_names:
            value = replacements.get(entry.name or "", entry.value)
            items.append(Entry(None, entry.name, value))
    return items


def _replaced_name(identifier: Node, names: Sequence[str | None], scope: Scope) -> str:
    """Find the column of a ``REPLACE``. A name that is spelled exactly so needs no quotes.

    DataFusion ignores any other name, and returns the values that were to be replaced::

        before: SELECT * REPLACE ('hidden' AS EMAIL) FROM users
        after:  SELECT id, 'hidden' AS email FROM users
    """
    spelled: str = identifier["value"]
    if spelled in names:
        return spelled
    if name_of(identifier) not in names:
        if None in names and _COMPUTED_NAME.search(spelled):
            raise UncheckedError(f"no column named {spelled}")
        known = ", ".join(quoted(name) for name in names if name)
        refuse(identifier, f"REPLACE names no column: {spelled} is not one of {known}")
    scope.catalog.faults.add(Fault.SYNTAX)
    return name_of(identifier)


def _excluded_names(options: Node) -> set[str]:
    identifiers: list[Node] = []
    if options["opt_exclude"]:
        kind, body = variant(options["opt_exclude"])
        identifiers += [body] if kind == "Single" else body
    if options["opt_except"]:
        identifiers.append(options["opt_except"]["first_element"])
        identifiers.extend(options["opt_except"]["additional_elements"])
    return set(map(name_of, identifiers))
