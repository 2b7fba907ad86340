"""References to groups in the replacement of ``regexp_replace``.

DataFusion reads ``'$1_$2'`` as the groups ``1_`` and ``2``, and inserts nothing for a group that
the pattern lacks. That replacement becomes ``'${1}_${2}'``, and ``'$USD'`` is refused.
"""

from __future__ import annotations

import re
from typing import Final

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault

_REFERENCE: Final = re.compile(r"\$(\$|\d+|\w+|(?=\\))", re.ASCII)
_GROUP_START: Final = re.compile(r"\\.|(\((?!\?[^P<]))")
"""The first alternative skips an escaped character."""


def with_delimited_groups(node: Expr, catalog: Catalog) -> Expr:
    """Correct a constant replacement. Raises :class:`~laminar.errors.QueryError`."""
    if node.op != "regexp_replace" or len(node.args) < 3 or node.op in catalog.user_functions:
        return node
    replacement = catalog.constant_text(node.args[2])
    if "$" not in replacement:
        return node
    pattern = catalog.constant_text(node.args[1])

    def delimited(reference: re.Match[str]) -> str:
        group = reference[1]
        if group in ("$", ""):  # DataFusion would join the dollar sign of $\1 with its own ${1}
            return "$$"
        if pattern and not _may_have_group(pattern, group):
            raise QueryError(
                f"invalid query: the pattern {pattern!r} of regexp_replace has no group ${group}: "
                "write $$ for a dollar sign, and ${1} for a group that other text follows"
            )
        return f"${{{group}}}"

    corrected = _REFERENCE.sub(delimited, replacement)
    if corrected == replacement:
        return node
    catalog.faults.add(Fault.PATTERN)
    return node.over([*node.args[:2], ex.string(corrected), *node.args[3:]])


def _may_have_group(pattern: str, group: str) -> bool:
    if group.isdecimal():
        return int(group) <= _GROUP_START.findall(pattern).count("(")
    return f"<{group}>" in pattern
